//! Passes queries on to the storage, whose host name may lead here for dashboards too.
//!
//! A query takes no part in any election, so each node passes it on itself. An answer of ours, such
//! as a standby's 204, would look like a storage without data.

use crate::proxy::conn::{InboundRequest, ReceivedBody, RequestError, SourceConn};
use crate::proxy::core::CoreSettings;
use crate::runtime::metrics::Counter;
use crate::upstream::conn::EndpointId;
use crate::upstream::exchange::SendError;
use crate::wire::http::head::Persistence;
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::EndpointPath;

impl SourceConn {
    pub(super) async fn pass_query(
        &mut self,
        request: &InboundRequest,
        body: ReceivedBody,
    ) -> Result<Persistence, RequestError> {
        let id = queried_endpoint(&request.config)?;
        let head = self.write_own_head(request, body.bytes, id)?;
        let (sent, lent) = self.send(request, head, body, id).await;
        self.take_back(lent);
        let (upstream, answer) = sent.map_err(SendError::refusal)?;
        self.core.handle.counters.add(Counter::Queries, 1);
        self.pass_answer(request, upstream, answer).await
    }
}

/// Returns the endpoint that gets the other protocols too, or the first if all have a queue. Another
/// one may hold other data, so it can't stand in.
fn queried_endpoint(config: &CoreSettings) -> Result<EndpointId, Refusal> {
    let first = config.first.map(|(id, _)| config.endpoints.of(id));
    let endpoint = first.unwrap_or(&config.endpoints.all()[0]);
    match endpoint.route.target.path {
        _ if endpoint.is_trial => Err(Refusal::NoStorage),
        EndpointPath::Fixed(_) => Err(Refusal::WritePathOnly),
        EndpointPath::Prefix(_) => Ok(endpoint.id),
    }
}
