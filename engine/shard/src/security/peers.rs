//! Authenticates and authorizes other nodes with the mechanisms and the authorizer that apply to clients.
//!
//! Controllers must admit each other before any metadata is committed. Until the node is ready, only `super.users` are
//! therefore authorized, as in Kafka (KIP-801). For the same reason, the node's own SCRAM logins count as users unless the
//! metadata has a credential for them, and so do the configured first users until it has any.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, NodeLogin, SaslConfig, SaslListener};
use corelog_base::io::{PeerAccess, Verification, Verified};
use corelog_base::types::{ListenerId, Principal, Session, ShardId};
use corelog_metadata::{Acls, CredentialRecord, Credentials, MetadataRecord};
use corelog_wire::acl::AclOperation;
use corelog_wire::sasl::Mechanism;
use corelog_wire::sasl::scram::{ITERATIONS, ScramCredential, printable};

use super::authorizer::{Authorizer, Resource};
use super::sasl::{Entropy, Exchange, Failure, Realm, Step, initial_users};

/// A node's SASL authentication in progress.
#[derive(Debug)]
pub struct PeerExchange {
    listener: ListenerId,
    exchange: Exchange,
}

/// The result of one step of a [`PeerExchange`].
#[derive(Debug)]
pub enum PeerStep {
    /// Send this message, and pass the next one to [`PeerAuthenticator::handle_message`].
    Challenge(Vec<u8>, PeerExchange),
    /// Pass the result of the verification to [`PeerAuthenticator::handle_verified`].
    Verify(Verification, PeerExchange),
    /// Send this last message.
    Success(Vec<u8>, Principal),
    /// The authentication has failed. The details are for the local log only.
    Failure {
        /// The name that the other node claimed, if it got that far.
        user: Option<String>,
        /// The cause.
        reason: String,
    },
}

/// The users and permissions against which other nodes are checked.
#[derive(Debug)]
pub struct PeerAuthenticator {
    config: SaslConfig,
    /// By listener id.
    listeners: Vec<Option<SaslListener>>,
    own_users: Vec<(String, ScramCredential)>,
    /// The configured first users, which count while the metadata has no SCRAM user.
    first_users: Vec<(String, ScramCredential)>,
    credentials: Credentials,
    authorizer: Option<Authorizer>,
    /// `None` until the node is ready.
    acls: Option<Acls>,
    inter_broker_listeners: BTreeSet<String>,
    entropy: Entropy,
}

impl PeerAuthenticator {
    /// Creates the state of a node without metadata. Hashes the SCRAM passwords in `own_logins`. Nonces and salts are derived
    /// from `entropy`, which must be random and used for nothing else.
    ///
    /// # Panics
    /// If `config` has not been validated.
    #[must_use]
    pub fn new(config: &BrokerConfig, own_logins: &[NodeLogin], entropy: &[u8; 32]) -> Self {
        let mut entropy = Entropy::new(entropy, ShardId(0));
        let mut own_users = Vec::new();
        for NodeLogin { mechanism, options, .. } in own_logins {
            if let Mechanism::Scram(hash) = *mechanism
                && let Some((user, password)) = options.get("username").zip(options.get("password"))
            {
                let salt = printable(entropy.bytes()).into_bytes();
                let iterations = *ITERATIONS.start();
                let salted = hash.salt_password(password.as_bytes(), &salt, iterations);
                own_users.push((user.clone(), ScramCredential::new(hash, salted.expose(), &salt, iterations)));
            }
        }

        let mut first_users = Vec::new();
        for record in initial_users(config, &Credentials::default(), &mut entropy) {
            if let MetadataRecord::Credential(CredentialRecord::InitialUser(user, credentials)) = record {
                first_users.extend(credentials.into_iter().map(|credential| (user.clone(), credential)));
            }
        }

        let mut this = Self {
            config: config.sasl.clone(),
            listeners: SaslListener::all(config).expect("the configuration is validated"),
            own_users,
            first_users,
            credentials: Credentials::default(),
            authorizer: Authorizer::new(&config.authorizer),
            acls: None,
            inter_broker_listeners: BTreeSet::new(),
            entropy,
        };
        this.handle_access(PeerAccess::default());
        this
    }

    /// Replaces the metadata.
    pub fn handle_access(&mut self, access: PeerAccess) {
        self.inter_broker_listeners = access.inter_broker_listeners;
        self.acls = access.acls;
        if let Some(authorizer) = &mut self.authorizer {
            authorizer.invalidate();
        }

        self.credentials = access.credentials;
        let has_users = self.credentials.scram_users().len() > 0;
        let first_users = if has_users { &[][..] } else { &self.first_users };
        for (user, credential) in first_users.iter().chain(&self.own_users) {
            self.credentials.add_scram_if_absent(user, credential);
        }
    }

    /// Returns whether the node has caught up with the metadata.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.acls.is_some()
    }

    /// Returns whether some registered broker has `name` as its inter-broker listener.
    #[must_use]
    pub fn is_inter_broker_listener(&self, name: &str) -> bool {
        self.inter_broker_listeners.contains(name)
    }

    /// Returns whether the session has ClusterAction on the cluster.
    #[must_use]
    pub fn may_act_as_node(&self, session: &Session) -> bool {
        let Some(authorizer) = &self.authorizer else { return true };
        match &self.acls {
            Some(acls) => authorizer.allowed(acls, session, Resource::Cluster).contains(AclOperation::ClusterAction),
            None => authorizer.is_super_user(&session.principal),
        }
    }

    /// Returns the size limit of a SASL message in bytes, or `None` if the listener does not use SASL.
    #[must_use]
    pub fn message_bytes_max(&self, listener: ListenerId) -> Option<usize> {
        Some(self.listeners.get(usize::from(listener.0))?.as_ref()?.frame_bytes_max)
    }

    /// Starts an authentication. Returns `None` unless the listener has a mechanism of this name.
    #[must_use]
    pub fn begin(&self, listener: ListenerId, mechanism: &str) -> Option<PeerExchange> {
        let enabled = &self.listeners.get(usize::from(listener.0))?.as_ref()?.mechanisms;
        let (mechanism, _) = enabled.iter().find(|(enabled, _)| enabled.name() == mechanism)?;
        Some(PeerExchange { listener, exchange: Exchange::Start(*mechanism) })
    }

    /// Processes a message from the other node at the Unix time `wall_ms`.
    pub fn handle_message(&mut self, state: PeerExchange, message: &[u8], wall_ms: i64) -> PeerStep {
        let step = state.exchange.handle_message(&mut self.realm(state.listener, wall_ms), message);
        peer_step(state.listener, step)
    }

    /// Continues after [`PeerStep::Verify`].
    pub fn handle_verified(&mut self, state: PeerExchange, result: Result<Verified, String>, wall_ms: i64) -> PeerStep {
        let step = state.exchange.handle_verified(&self.realm(state.listener, wall_ms), result);
        peer_step(state.listener, step)
    }

    fn realm(&mut self, listener_id: ListenerId, wall_ms: i64) -> Realm<'_> {
        Realm {
            listener_id,
            listener: self.listeners[usize::from(listener_id.0)].as_ref().expect("an exchange has a SASL listener"),
            config: &self.config,
            credentials: &self.credentials,
            entropy: &mut self.entropy,
            wall_ms,
        }
    }
}

fn peer_step(listener: ListenerId, step: Result<Step, Failure>) -> PeerStep {
    match step {
        Ok(Step::Challenge(message, exchange)) => PeerStep::Challenge(message, PeerExchange { listener, exchange }),
        Ok(Step::Verify(work, exchange)) => PeerStep::Verify(work, PeerExchange { listener, exchange }),
        // The connection would outlive the token.
        Ok(Step::Success(_, login)) if login.is_token => {
            PeerStep::Failure { user: Some(login.user), reason: "a node cannot use a delegation token".into() }
        }
        Ok(Step::Success(message, login)) => PeerStep::Success(message, Principal::User(login.user.as_str().into())),
        Ok(Step::Reject(_, failure)) | Err(failure) => PeerStep::Failure { user: failure.user, reason: failure.reason },
    }
}
