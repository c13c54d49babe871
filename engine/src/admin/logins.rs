//! Limits and audits the logins of an HTTP server.
//!
//! A wrong password occupies a thread for the broker's delay. Each address therefore gets only a part of the threads.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use axum::http::HeaderMap;
use corelog_base::types::Principal;
use corelog_http::claimed_user;
use corelog_shard::security::audit::ServerEvent;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::connections::Client;
use crate::audit::Audit;

/// A semaphore of which one address can hold, or queue for, only a part.
#[derive(Debug)]
pub(super) struct FairSemaphore {
    total: Arc<Semaphore>,
    per_address: usize,
    addresses: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl FairSemaphore {
    pub(super) fn new(total: usize, per_address: usize) -> Self {
        Self { total: Arc::new(Semaphore::new(total)), per_address, addresses: Mutex::default() }
    }

    pub(super) async fn acquire(&self, address: IpAddr) -> [OwnedSemaphorePermit; 2] {
        let own = self.of_address(address).acquire_owned().await;
        let total = Arc::clone(&self.total).acquire_owned().await;
        [own, total].map(|permit| permit.expect("the semaphores are never closed"))
    }

    fn of_address(&self, address: IpAddr) -> Arc<Semaphore> {
        let mut addresses = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(semaphore) = addresses.get(&address).and_then(Weak::upgrade) {
            return semaphore;
        }

        addresses.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(self.per_address));
        addresses.insert(address, Arc::downgrade(&semaphore));
        semaphore
    }
}

/// Records the check of the credentials in `headers`, if there are any. The broker's own line has the reason for a refusal,
/// but not the address of the client.
pub(super) fn audit_login(audit: &Audit, client: &Client, headers: &HeaderMap, is_accepted: bool) {
    let Some(user) = claimed_user(headers) else { return };
    let mechanism = "HTTP";
    if is_accepted {
        audit.record(client.address, Principal::User(user.into()), ServerEvent::Login(mechanism));
    } else {
        let event = ServerEvent::LoginFailed { mechanism, user: Some(&user), reason: "invalid credentials" };
        audit.record(client.address, Principal::Anonymous, event);
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn one_address_cannot_take_all_permits() {
        let semaphore = FairSemaphore::new(3, 2);
        let mut waiters = [1, 1, 1, 2, 3].map(|host| Box::pin(semaphore.acquire([10, 0, 0, host].into())));
        let polled = waiters.each_mut().map(|it| it.as_mut().poll(&mut Context::from_waker(Waker::noop())));
        assert_eq!(polled.map(|it| it.is_ready()), [true, true, false, true, false]);
    }
}
