//! Login of one connection, where the data listeners ask for passwords or client certificates.

use std::net::IpAddr;
use std::sync::Arc;

use subtle::ConstantTimeEq as _;

use crate::access::password_checker::{PasswordChecker, VerifiedIdentity};
use crate::access::rules::AccessRules;
use crate::access::users::{Login, UnverifiedLogin};
use crate::proxy::core::Core;
use crate::proxy::source_stream::SourceStream;
use crate::runtime::deadlines::DeadlineSlot;
use crate::tls::server::name_of;
use crate::wire::http::head::Head;
use crate::wire::http::reply::Refusal;

/// Authenticates one connection, and remembers the access rules that it was checked against.
pub struct Authenticator {
    password_checker: Arc<PasswordChecker>,
    rules: Arc<AccessRules>,
    login: VerifiedIdentity,
    /// The last valid `Authorization` header. Comparing it is cheaper than looking the user up.
    accepted_header: Vec<u8>,
}

/// The result of checking a request's credentials.
pub enum AuthDecision {
    Allowed,
    /// Call [`Authenticator::check_password`], then check the head again.
    CheckPassword(UnverifiedLogin),
    /// A reload has changed the access rules, and the new ones reject this connection.
    Close,
}

impl Authenticator {
    /// Returns `None` if the listeners require neither a login nor TLS.
    pub fn new(core: &Core) -> Option<Authenticator> {
        let password_checker = core.password_checker.clone()?;
        let rules = password_checker.rules().clone();
        let (login, accepted_header) = Default::default();
        Some(Authenticator { password_checker, rules, login, accepted_header })
    }

    pub fn rules(&self) -> &AccessRules {
        &self.rules
    }

    /// Returns whether the listeners ask for a password now. The rules of a connection from another
    /// node are never renewed, because its requests are not checked.
    pub fn has_users(&self) -> bool {
        !self.password_checker.rules().users.is_empty()
    }

    /// Takes the client's name from its TLS certificate, if it has sent one.
    pub fn on_handshake(&mut self, stream: &SourceStream) {
        self.login.certificate = stream.peer_certificates().first().and_then(|own| name_of(own));
    }

    pub fn login(&self) -> &VerifiedIdentity {
        &self.login
    }

    /// Checks a request's head against the current access rules.
    pub fn check(
        &mut self,
        head: &Head<'_>,
        stream: &SourceStream,
    ) -> Result<AuthDecision, Refusal> {
        if !Arc::ptr_eq(&self.password_checker.rules(), &self.rules) && !self.on_new_rules(stream) {
            // Closing loses nothing: the request was not acknowledged, so a source that is still
            // authorized retries it on a new connection.
            return Ok(AuthDecision::Close);
        }
        let users = &self.rules.users;
        if users.is_empty() {
            return Ok(AuthDecision::Allowed);
        }
        let authorization = authorization(head);
        if self.login.user.is_some()
            && authorization.is_some_and(|sent| bool::from(sent.ct_eq(&self.accepted_header)))
        {
            return Ok(AuthDecision::Allowed);
        }
        self.login.user = None;
        match users.recognize(authorization) {
            Ok(Login::Anonymous) => Ok(AuthDecision::Allowed),
            Ok(Login::User(name)) => {
                self.login.user = Some(name.into());
                self.accepted_header.clear();
                self.accepted_header.extend_from_slice(authorization.unwrap_or_default());
                Ok(AuthDecision::Allowed)
            }
            Err(Some(unverified)) => Ok(AuthDecision::CheckPassword(unverified)),
            Err(None) => Err(Refusal::Unauthorized),
        }
    }

    /// Switches to the current access rules. Returns false if they reject this connection.
    fn on_new_rules(&mut self, stream: &SourceStream) -> bool {
        let before = std::mem::replace(&mut self.rules, self.password_checker.rules().clone());
        self.login.user = None;
        match (&self.rules.tls, &before.tls) {
            (None, None) => true,
            (Some(tls), Some(before)) => tls.admits(before, stream.peer_certificates()),
            (None, Some(_)) | (Some(_), None) => false,
        }
    }

    /// Verifies a password on the password thread. `from` is the client's address.
    pub async fn check_password(
        &self,
        core: &Core,
        slot: &DeadlineSlot,
        login: UnverifiedLogin,
        from: IpAddr,
    ) -> Result<(), Refusal> {
        let asked = (login, self.rules.clone(), from);
        let is_right =
            self.password_checker.check(&core.password_checks, slot, core.now(), asked).await?;
        // If the rules have changed meanwhile, the caller checks the head against the new ones.
        let is_outdated = !Arc::ptr_eq(&self.password_checker.rules(), &self.rules);
        if is_right || is_outdated { Ok(()) } else { Err(Refusal::Unauthorized) }
    }
}

/// The `Authorization` of a request, if it has exactly one.
fn authorization<'b>(head: &Head<'b>) -> Option<&'b [u8]> {
    let is_one = |name: &str| name.eq_ignore_ascii_case("authorization");
    let mut all = head.headers.iter().filter(|header| is_one(header.name));
    let first = all.next()?;
    all.next().is_none().then_some(first.value)
}
