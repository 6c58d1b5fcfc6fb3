//! Decides which requests get an endpoint's own credentials, where the sender chooses the path.
//!
//! The credentials usually allow reading and deleting too, and the data port may be open to all. So
//! they go with writes only. A head is written for its endpoint on arrival only if it gets them for
//! certain. All others stay in the common form, and are judged here when they are sent.

use crate::base::text::shortened;
use crate::upstream::endpoint::Recipient;
use crate::upstream::exchange::SendError;
use crate::wire::http::head::{Head, header_room, target_path};
use crate::wire::http::loan::{Loan, head_without_credentials};
use crate::wire::http::redirect::CredentialPolicy;
use crate::wire::http::rewrite::HeadForm;
use crate::wire::remote_write::write_request::WriteRequest;

/// Enough of a path to recognise it.
const QUOTED_BYTES_MAX: usize = 100;

impl Recipient<'_> {
    /// Returns whether the status denies the endpoint's own credentials. The sender has done nothing
    /// wrong then, and the request is kept as in an outage.
    pub fn denies_own_login(self, request: &WriteRequest, status: u16) -> bool {
        let is_lent = || {
            let is_well_formed = || request.is_well_formed(self.context.decoded_bytes_max);
            matches!(self.head_for(request.head(), is_well_formed), Ok((_, CredentialPolicy::Kept)))
        };
        self.endpoint().denies_own_login(request.head(), status)
            && (request.form() != HeadForm::Common || is_lent())
    }

    /// Makes this endpoint's head from a common one, with or without the endpoint's credentials.
    pub fn head_for(
        self,
        common: &[u8],
        is_well_formed_write: impl FnOnce() -> bool,
    ) -> Result<(Vec<u8>, CredentialPolicy), SendError> {
        let endpoint = self.endpoint();
        let lent = || {
            Ok((
                endpoint.route.head_for_endpoint(common).map_err(SendError::Head)?,
                CredentialPolicy::Kept,
            ))
        };
        let Some(rules) = &endpoint.loan_rules else { return lent() };
        let mut room = header_room();
        let head = Head::parse_whole(common, &mut room).map_err(SendError::Head)?;
        match rules.judge(&head) {
            Loan::Granted => return lent(),
            Loan::IfRemoteWrite if is_well_formed_write() => return lent(),
            Loan::IfRemoteWrite | Loan::Denied => {}
        }
        let describe = |outcome: &str| {
            let request =
                format!("{} {}", head.method, String::from_utf8_lossy(target_path(head.target)));
            format!(
                "lends its credentials to writes only, so '{}' {outcome} (lend_credentials_to names further paths)",
                shortened(&request, QUOTED_BYTES_MAX).escape_debug()
            )
        };
        if rules.has_client_certificate {
            endpoint.last_error.note(self.context.now(), || describe("gets 403"));
            return Err(SendError::NotLent);
        }
        endpoint.history.last_remark.note(self.context.now(), || describe("went without them"));
        Ok((
            head_without_credentials(&endpoint.route, &endpoint.tenant_headers, &head),
            CredentialPolicy::Removed,
        ))
    }
}
