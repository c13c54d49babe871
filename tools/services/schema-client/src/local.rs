//! Calls the registry of the same node, without HTTP.

use corelog_http::{Service, Session};
use http::{Method, Request, header};

use crate::{Error, Result, Transport};

/// The node's own registry. Requests act as the user of the session, and end by its deadline.
#[derive(Debug)]
pub struct Local<'a> {
    /// The registry.
    pub registry: &'a dyn Service,
    /// The session of the request on whose behalf it is called.
    pub session: &'a mut Session,
}

impl Transport for Local<'_> {
    fn send(&mut self, method: Method, path: &str, body: &str) -> Result<(u16, Vec<u8>)> {
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, "application/json");
        let request = request.body(body.to_owned().into()).map_err(|error| Error::Unreachable(error.to_string()))?;

        let response = self.registry.respond(&request, self.session);
        Ok((response.status().as_u16(), response.into_body()))
    }
}
