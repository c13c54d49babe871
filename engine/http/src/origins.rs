//! Requests that a browser sends for the page of another site (CORS).
//!
//! Any page can send a POST request to loopback, with the credentials that the browser has stored. So they are refused, unless
//! the operator has listed the site.

use http::uri::Uri;
use http::{HeaderMap, HeaderValue, header};

/// The methods of the services.
pub(crate) const METHODS: &str = "GET, HEAD, POST, PUT, DELETE, OPTIONS";

/// The site from which a request comes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Origin<'a> {
    /// The service itself, or no browser.
    Own,
    Allowed(&'a HeaderValue),
    Foreign,
}

impl<'a> Origin<'a> {
    /// `allowed` has entries such as `https://ui.example:8000`.
    pub(crate) fn of(headers: &'a HeaderMap, allowed: &[String]) -> Self {
        let Some(origin) = headers.get(header::ORIGIN) else { return Self::Own };
        if allowed.iter().any(|it| it.as_bytes().eq_ignore_ascii_case(origin.as_bytes())) {
            return Self::Allowed(origin);
        }

        let uri = Uri::try_from(origin.as_bytes()).ok().filter(|uri| uri.scheme().is_some());
        match (uri.as_ref().and_then(Uri::authority), headers.get(header::HOST)) {
            (Some(site), Some(host)) if site.as_str().as_bytes().eq_ignore_ascii_case(host.as_bytes()) => Self::Own,
            _ => Self::Foreign,
        }
    }

    /// Adds the headers that let an allowed page read a response.
    pub(crate) fn permit(&self, response: &mut HeaderMap) {
        let Self::Allowed(origin) = self else { return };
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, (*origin).clone());
        for (name, value) in [
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"),
            (header::ACCESS_CONTROL_ALLOW_METHODS, METHODS),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, "Accept, Authorization, Content-Type, X-Requested-With"),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, "Corelog-Next-Offset"),
        ] {
            response.insert(name, HeaderValue::from_static(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_and_listed_origins_are_accepted() {
        let is_foreign = |origin: Option<&str>| {
            let mut headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static("localhost:8082"))]);
            headers.extend(origin.map(|origin| (header::ORIGIN, origin.parse().unwrap())));
            Origin::of(&headers, &["https://ui.example".to_owned()]) == Origin::Foreign
        };
        for origin in [None, Some("http://localhost:8082"), Some("https://ui.example")] {
            assert!(!is_foreign(origin), "{origin:?}");
        }
        for origin in ["null", "", "http://localhost:3000", "http://ui.example", "localhost:8082"] {
            assert!(is_foreign(Some(origin)), "{origin}");
        }
    }
}
