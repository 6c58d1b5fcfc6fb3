//! Actions of operators: promote or pin a source, drain one for maintenance, transfer the lead,
//! reload, skip a request in a queue or a group's held samples, acknowledge losses, retire a group or a replica.
//!
//! The promoted source is not changed here. A request is stored in the group, and
//! [`crate::proxy::ticker`] carries it out at its next 100 ms tick. No sample is lost, because the
//! previous source fills in.

use std::borrow::Cow;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde_json::json;

use crate::admin::state::{AdminState, EndpointQueue, lossy_text, source_name};
use crate::base::limits::{LOG_LINE_BYTES_MAX, OPERATOR_REQUEST_TIMEOUT};
use crate::base::text::{counted, shortened};
use crate::base::time::Millis;
use crate::diagnosis::words::{describe_group, describe_replicas};
use crate::election::group_state::{GroupState, OperatorRequest};
use crate::election::group_view::{GroupView, HeardSource, NodeRole, PinState};
use crate::election::promotion::WantedSource;
use crate::election::source::{GroupName, SourceId};
use crate::election::source_state::SourceState;
use crate::incidents::loss_list::Loss;
use crate::ledger::io::context::Moment;
use crate::ledger::io::driver::Skipped;
use crate::ledger::reports::silent_seats::SilentSeat;
use crate::queue::io::handle::SkipScope;
use crate::sender::absences::Absent;
use crate::wire::http::head::query_pairs;
use crate::wire::http::page::{Page, PageStatus};

/// Pauses of 1 ms in which a skip waits for a ledger's lock. A hung core must not hang this thread.
const LOCK_RETRIES_MAX: u32 = 2_000;

/// An operation that an operator requests with a POST to the admin listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Promote,
    /// Promotes the source, or keeps it promoted, even against a source with a higher weight.
    Pin,
    /// Allows a source with a higher weight to replace the promoted source again.
    Unpin,
    /// Another source replaces this one in every group where it is promoted.
    Drain,
    /// Another node takes the lead of one group, or of all.
    TransferLead,
    Reload,
    /// Drops a queued request, or a group's held samples, that an endpoint does not accept.
    Skip,
    /// Takes the listed losses out of the headline.
    Acknowledge,
    /// Forgets a silent group or a missing replica, which is gone for good.
    Retire,
}

impl Action {
    pub fn of(path: &[u8]) -> Option<Action> {
        match path {
            b"/-/promote" => Some(Action::Promote),
            b"/-/pin" => Some(Action::Pin),
            b"/-/unpin" => Some(Action::Unpin),
            b"/-/drain" => Some(Action::Drain),
            b"/-/handover" => Some(Action::TransferLead),
            b"/-/reload" => Some(Action::Reload),
            b"/-/skip" => Some(Action::Skip),
            b"/-/acknowledge" => Some(Action::Acknowledge),
            b"/-/retire" => Some(Action::Retire),
            _ => None,
        }
    }
}

/// Reloads the configuration on behalf of the named operator. Returns the changes, or all errors.
pub type ReloadConfig = Box<dyn Fn(&str) -> Result<String, Vec<String>> + Send + Sync>;

/// Runs an operator's action with the arguments in the URL `target`, and returns a JSON response.
/// `who` names the operator in the log.
pub fn run_action(
    action: Action,
    target: &[u8],
    state: &AdminState,
    reload: &ReloadConfig,
    who: &str,
) -> Page {
    let done = ActionArguments::read(action, target).and_then(|arguments| match action {
        Action::Promote => promote(&arguments, state, who),
        Action::Pin => pin(&arguments, state, who),
        Action::Unpin => unpin(&arguments, state, who),
        Action::Drain => drain(&arguments, state, who),
        Action::TransferLead => transfer_lead(&arguments, state, who),
        Action::Skip => skip(&arguments, state, who),
        Action::Acknowledge => acknowledge(&arguments, state, who),
        Action::Retire => retire(&arguments, state, who),
        Action::Reload if arguments.has_any_argument() => refuse(
            PageStatus::BadRequest,
            "reload takes no arguments: it reads the whole configuration",
        ),
        Action::Reload => match reload(who) {
            Ok(changes) => Ok((PageStatus::Ok, changes)),
            Err(faults) => refuse(PageStatus::Conflict, faults.join("\n")),
        },
    });
    let (status, document) = match done {
        Ok((status, message)) => (status, json!({ "message": message })),
        Err(ActionError(status, error)) => {
            (status, json!({ "error": shortened(&error, LOG_LINE_BYTES_MAX) }))
        }
    };
    Page { status, ..Page::ok("application/json", format!("{document}\n")) }
}

/// The HTTP status and the message with which an action is refused.
struct ActionError(PageStatus, String);

/// The HTTP status and the message for the operator, on success as on failure.
type ActionResult = Result<(PageStatus, String), ActionError>;

fn refuse<T>(status: PageStatus, why: impl Into<String>) -> Result<T, ActionError> {
    Err(ActionError(status, why.into()))
}

/// Query of an action's URL.
#[derive(Debug, Default)]
struct ActionArguments<'t> {
    tenant: Option<Cow<'t, [u8]>>,
    group: Option<Cow<'t, [u8]>>,
    source: Option<Cow<'t, [u8]>>,
    endpoint: Option<Cow<'t, [u8]>>,
    /// For `skip`: `true` drops all matching requests, not only the first.
    all: Option<Cow<'t, [u8]>>,
}

impl<'t> ActionArguments<'t> {
    /// Parses the query. Unknown or repeated parameters are refused, so that a typo can't affect
    /// another group.
    fn read(action: Action, target: &'t [u8]) -> Result<ActionArguments<'t>, ActionError> {
        let mut arguments = ActionArguments::default();
        for (key, value) in query_pairs(target) {
            let is_skip = action == Action::Skip;
            let place = match &*key {
                b"tenant" => &mut arguments.tenant,
                b"group" => &mut arguments.group,
                b"source" => &mut arguments.source,
                b"endpoint" if is_skip => &mut arguments.endpoint,
                b"all" if is_skip => &mut arguments.all,
                other => {
                    let other = lossy_text(other).escape_debug().to_string();
                    let of_skip = if is_skip { "endpoint, all, " } else { "" };
                    let why = format!(
                        "'{other}' is none of the parameters {of_skip}tenant, group and source"
                    );
                    return refuse(PageStatus::BadRequest, why);
                }
            };
            if place.replace(value).is_some() {
                return refuse(PageStatus::BadRequest, "an argument is given twice");
            }
        }
        Ok(arguments)
    }

    fn has_any_argument(&self) -> bool {
        self.tenant.is_some() || self.group.is_some() || self.source.is_some()
    }

    fn source(&self) -> Result<Cow<'_, str>, ActionError> {
        match &self.source {
            Some(source) => Ok(lossy_text(source)),
            None => refuse(PageStatus::BadRequest, "which source? say source="),
        }
    }

    /// Returns the named group, or all if none is named.
    fn find_groups(&self, state: &AdminState) -> Result<Vec<Arc<GroupState>>, ActionError> {
        match self.group.is_some() || self.tenant.is_some() {
            true => Ok(vec![self.find_group(state)?]),
            false => Ok(state.groups.all().values().cloned().collect()),
        }
    }

    /// Returns the named group. A name may be left out if there is only one group.
    fn find_group(&self, state: &AdminState) -> Result<Arc<GroupState>, ActionError> {
        let all = state.groups.all();
        if self.group.is_none() && self.tenant.is_none() {
            let mut groups = all.values();
            return match (groups.next(), groups.next()) {
                (Some(group), None) => Ok(group.clone()),
                (None, _) => refuse(PageStatus::NotFound, "no group is known here yet"),
                (Some(_), Some(_)) => refuse(
                    PageStatus::BadRequest,
                    "there are several groups: name one with --group (group=), and --tenant (tenant=) if it has one",
                ),
            };
        }
        let part = |part: &Option<Cow<'_, [u8]>>| part.as_deref().unwrap_or_default().into();
        let name = GroupName { tenant: part(&self.tenant), group: part(&self.group) };
        match all.get(&name) {
            Some(group) => Ok(group.clone()),
            None => {
                refuse(PageStatus::NotFound, format!("{} is not known here", describe_group(&name)))
            }
        }
    }
}

/// A group that this node leads, with its promoted source.
struct ActionGroup {
    group: Arc<GroupState>,
    view: GroupView,
    promoted: HeardSource,
    now: Millis,
}

impl ActionGroup {
    fn of(group: Arc<GroupState>, now: Millis) -> Result<ActionGroup, ActionError> {
        let (view, called) = (**group.view(), describe_group(&group.name));
        ensure_led(&group, &view)?;
        match view.promoted {
            Some(promoted) => Ok(ActionGroup { group, view, promoted, now }),
            None => refuse(PageStatus::Conflict, format!("nobody is promoted in {called}")),
        }
    }

    /// Finds the source that the status shows by this name.
    fn source(&self, wanted: &str) -> Result<Arc<SourceState>, ActionError> {
        let sources = self.group.sources();
        let mut known = sources.all.iter().filter(|it| source_name(&it.name) == wanted);
        match (known.next(), known.next()) {
            (Some(source), None) => Ok(source.clone()),
            (Some(_), Some(_)) => refuse(PageStatus::Conflict, "two sources have that name"),
            (None, _) => {
                let mut names: Vec<String> =
                    sources.all.iter().map(|it| source_name(&it.name)).collect();
                names.sort();
                let group = describe_group(&self.group.name);
                let why = format!("no such source in {group}; there are {}", names.join(", "));
                refuse(PageStatus::NotFound, why)
            }
        }
    }

    /// True if the election can promote the source.
    fn is_source_live(&self, source: &SourceState) -> bool {
        source.is_live() && !source.is_lost(self.now)
    }

    /// Returns the live source with the highest weight among those that `may_be` accepts.
    fn highest_weight(&self, may_be: impl Fn(&SourceState) -> bool) -> Option<Arc<SourceState>> {
        let sources = self.group.sources();
        let others = sources.all.iter().filter(|it| may_be(it) && self.is_source_live(it));
        others.max_by_key(|it| (it.heard().weight, it.presence().last_heard)).cloned()
    }

    fn is_promoted(&self, source: &SourceState) -> bool {
        self.promoted.source == source.id
    }

    /// Cancels a pending operator request, by replacing it with one for the current state.
    fn withdraw_request(&self, state: &AdminState) {
        if self.group.operator_request().is_some() {
            self.request(self.promoted.source, self.view.pin, state);
        }
    }

    /// Asks the ticker to promote `source`.
    fn request(&self, source: SourceId, pin: PinState, state: &AdminState) {
        self.group.set_operator_request(OperatorRequest {
            wanted: WantedSource { source, pin },
            since: state.clock.unix_now(),
            until: self.now.after(OPERATOR_REQUEST_TIMEOUT),
        });
    }
}

/// Refuses an action unless this node leads the group.
fn ensure_led(group: &GroupState, view: &GroupView) -> Result<(), ActionError> {
    let called = describe_group(&group.name);
    let why = match view.role {
        NodeRole::Leader => return Ok(()),
        NodeRole::Relay(to) => {
            format!("another node leads {called}: ask the node at {to}")
        }
        NodeRole::Mirror => format!("another node leads {called}"),
        NodeRole::LeaderGone | NodeRole::LeaderUnknown => format!("nobody leads {called} now"),
    };
    refuse(PageStatus::Conflict, why)
}

/// Asks for the named source to be promoted. Refuses if a pin or a higher weight would prevent or
/// undo that.
fn promote(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    let led = ActionGroup::of(arguments.find_group(state)?, state.clock.now())?;
    let source = led.source(&arguments.source()?)?;
    let called = source_name(&source.name);
    if led.is_promoted(&source) {
        led.withdraw_request(state);
        return Ok((PageStatus::Ok, format!("source '{called}' is promoted already")));
    }
    if led.view.pin == PinState::Pinned {
        return refuse(PageStatus::Conflict, "the promoted source is pinned: unpin it first");
    }
    if !led.is_source_live(&source) {
        return refuse(PageStatus::Conflict, format!("source '{called}' is down"));
    }
    let weight = source.heard().weight;
    let outweighing = led.highest_weight(|it| it.id != source.id && it.heard().weight > weight);
    if let Some(outweighing) = outweighing {
        let outweighing = source_name(&outweighing.name);
        let why = format!(
            "source '{outweighing}' has a higher weight and would be promoted again: pin '{called}' instead"
        );
        return refuse(PageStatus::Conflict, why);
    }
    led.request(source.id, PinState::Unpinned, state);
    log_action(state, who, &format!("source '{called}' promoted"), &led.group.name);
    Ok((PageStatus::Accepted, format!("source '{called}' is being promoted")))
}

/// Promotes the named source, or keeps the promoted one, regardless of weights until it is
/// unpinned.
fn pin(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    let led = ActionGroup::of(arguments.find_group(state)?, state.clock.now())?;
    let source = match &arguments.source {
        Some(_) => led.source(&arguments.source()?)?,
        None => promoted_source(&led)?,
    };
    let called = source_name(&source.name);
    if led.is_promoted(&source) && led.view.pin == PinState::Pinned {
        led.withdraw_request(state);
        return Ok((PageStatus::Ok, format!("source '{called}' is pinned already")));
    }
    if !led.is_promoted(&source) && !led.is_source_live(&source) {
        return refuse(PageStatus::Conflict, format!("source '{called}' is down"));
    }
    led.request(source.id, PinState::Pinned, state);
    log_action(state, who, &format!("source '{called}' pinned"), &led.group.name);
    let message = match led.is_promoted(&source) {
        true => format!("source '{called}' is now pinned"),
        false => {
            format!(
                "source '{called}' is being promoted and pinned: it stays promoted until it fails or you unpin it"
            )
        }
    };
    Ok((PageStatus::Accepted, message))
}

/// Removes the pin, so that a source with a higher weight may take over again.
fn unpin(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    let led = ActionGroup::of(arguments.find_group(state)?, state.clock.now())?;
    let source = promoted_source(&led)?;
    let called = source_name(&source.name);
    if let Some(asked) = &arguments.source
        && lossy_text(asked) != called
    {
        return refuse(PageStatus::Conflict, format!("it is '{called}' that is promoted"));
    }
    let is_asked_for =
        led.group.operator_request().is_some_and(|request| request.wanted.pin == PinState::Pinned);
    if led.view.pin == PinState::Unpinned && !is_asked_for {
        return Ok((PageStatus::Ok, "nobody is pinned".to_owned()));
    }
    led.request(source.id, PinState::Unpinned, state);
    log_action(state, who, &format!("source '{called}' pinned no more"), &led.group.name);
    Ok((PageStatus::Accepted, format!("source '{called}' is no longer pinned")))
}

/// Drains a source in the named group, or in all groups. The successor is pinned if the drained
/// source would otherwise replace it again.
fn drain(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    let drained = arguments.source()?;
    let groups = arguments.find_groups(state)?;
    let now = state.clock.now();
    let (mut messages, mut is_known) = (Vec::new(), false);
    let mut faults = Vec::new();
    for group in groups {
        let is_drained = |source: &SourceState| source_name(&source.name) == drained;
        let sources = group.sources();
        let drained_here: Vec<Arc<SourceState>> =
            sources.all.iter().filter(|it| is_drained(it)).cloned().collect();
        drop(sources);
        if drained_here.is_empty() {
            continue;
        }
        is_known = true;
        let led = match ActionGroup::of(group, now) {
            Ok(led) => led,
            Err(ActionError(_, why)) => {
                faults.push(why);
                continue;
            }
        };
        if !drained_here.iter().any(|it| led.is_promoted(it)) {
            let request = led.group.operator_request();
            if request.is_some_and(|it| drained_here.iter().any(|of| of.id == it.wanted.source)) {
                led.withdraw_request(state);
            }
            continue;
        }
        let called = describe_group(&led.group.name);
        let Some(successor) = led.highest_weight(|it| !is_drained(it)) else {
            faults.push(format!("{called} has no other replica that is up"));
            continue;
        };
        let weight = drained_here.iter().map(|it| it.heard().weight).max();
        let pin = match weight > Some(successor.heard().weight) {
            true => PinState::Pinned,
            false => PinState::Unpinned,
        };
        led.request(successor.id, pin, state);
        let successor = source_name(&successor.name);
        log_action(
            state,
            who,
            &format!("source '{drained}' drained for '{successor}'"),
            &led.group.name,
        );
        let how = if pin == PinState::Pinned { " and pinned until you unpin it" } else { "" };
        messages.push(format!("in {called} '{successor}' is promoted{how}"));
    }
    match (&messages[..], &faults[..]) {
        _ if !is_known => {
            refuse(PageStatus::NotFound, format!("source '{drained}' is not known here"))
        }
        ([], []) => Ok((
            PageStatus::Ok,
            format!("source '{drained}' is not promoted in any group on this node"),
        )),
        (messages, []) => Ok((PageStatus::Accepted, messages.join("; "))),
        (messages, faults) => refuse(PageStatus::Conflict, [messages, faults].concat().join("; ")),
    }
}

/// Gives the lead of the named group, or of all groups, to another node.
fn transfer_lead(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    if arguments.source.is_some() {
        return refuse(
            PageStatus::BadRequest,
            "handover moves whole groups to another node, and takes no source",
        );
    }
    let Some(cluster) = state.cluster.as_ref().filter(|cluster| !cluster.other_nodes().is_empty())
    else {
        return refuse(PageStatus::Conflict, "there is no other node");
    };
    if !arguments.has_any_argument() {
        cluster.drain();
    }
    let groups = arguments.find_groups(state)?;
    let led: Vec<&Arc<GroupState>> =
        groups.iter().filter(|group| group.view().role == NodeRole::Leader).collect();
    if led.is_empty() {
        return Ok((PageStatus::Ok, "this node does not lead it".to_owned()));
    }
    for group in &led {
        if !cluster.request_lead_transfer(group.name.clone()) {
            return refuse(
                PageStatus::Conflict,
                "too many groups are already waiting to move to another node",
            );
        }
        log_action(state, who, "another node to take the lead", &group.name);
    }
    let count = led.len();
    Ok((PageStatus::Accepted, format!("{count} of its groups are moving to other nodes")))
}

/// Acknowledges the losses of the named group, which may be gone by now, or else all.
fn acknowledge(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    if arguments.source.is_some() {
        return refuse(PageStatus::BadRequest, "losses are listed by group, not by source");
    }
    let part =
        |part: &Option<Cow<'_, [u8]>>| lossy_text(part.as_deref().unwrap_or_default()).into_owned();
    let named =
        arguments.has_any_argument().then(|| (part(&arguments.tenant), part(&arguments.group)));
    let is_meant = |it: &Loss| named.is_none() || it.group == named;
    let losses = &state.ledgers.context.losses;
    let assumed =
        losses.assumptions.acknowledge(|it| named.as_ref().is_none_or(|named| it == named));
    let message = match assumed + losses.acknowledge(is_meant, state.clock.unix_now()) {
        0 => return Ok((PageStatus::Ok, "there is no loss to acknowledge".to_owned())),
        count => format!("acknowledged {} of losses", counted(count as u64, "period")),
    };
    state.dismiss_losses();
    state.log.info(&format!("{who} has {message}"));
    Ok((PageStatus::Ok, message))
}

/// Retires the named group, or else the default one. Only another node may know the group.
fn retire(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    if arguments.source.is_some() {
        return retire_source(arguments, state, who);
    }
    let [tenant, group] =
        [&arguments.tenant, &arguments.group].map(|it| it.as_deref().unwrap_or_default().into());
    let name = GroupName { tenant, group };
    let (called, known) = (describe_group(&name), state.groups.all().get(&name).cloned());
    let seats = known.map(|it| state.groups.seats_of(&it)).unwrap_or_default();
    let is_silent_seat = |group: &Arc<GroupState>| {
        let is_it = |it: &SilentSeat| it.seat.as_bytes() == &*name.group;
        group.name.tenant == name.tenant
            && state.ledgers.status(group).silent_seats.iter().any(is_it)
    };
    let is_silent = state.groups.all().values().any(is_silent_seat);
    if !is_silent && seats.iter().any(|seat| seat.view().promoted.is_some()) {
        return refuse(PageStatus::Conflict, format!("{called} still has a source"));
    }
    let is_lost = is_silent || state.groups.lost_groups().iter().any(|it| it.name == name);
    if seats.is_empty() && !is_lost && state.cluster.is_none() {
        return refuse(PageStatus::NotFound, format!("{called} is not known here"));
    }
    state.ledgers.context.losses.retire(name.labels(), state.clock.unix_now());
    state.log.info(&format!("{who} has retired {called}"));
    Ok((PageStatus::Ok, format!("{called} is retired. It will return if a replica pushes again")))
}

/// Takes a missing replica off its seat's roster.
fn retire_source(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    let (seat, name) = (arguments.find_group(state)?, arguments.source()?);
    ensure_led(&seat, &seat.view())?;
    let (roster, place) = (seat.roster(), describe_group(&seat.name));
    if roster.missing().all(|it| it.0 != name) {
        let why = match Vec::from_iter(roster.missing().map(|it| it.0)) {
            missing if missing.is_empty() => format!("no replica is missing in {place}"),
            missing => format!("{place} misses only {}", describe_replicas(missing)),
        };
        return refuse(PageStatus::Conflict, why);
    }
    seat.update_roster(|roster| roster.retiring(|it, _| it == name));
    // A stop may come before the next tick.
    let (values, key) = (&state.ledgers.context.values, (seat.name.labels(), Absent::Standbys));
    values.all.lock_blocking().absences.note(key, &seat.roster(), state.clock.unix_now());
    log_action(state, who, &format!("source '{name}' retired"), &seat.name);
    Ok((PageStatus::Ok, format!("replica '{name}' is retired. It will count again if it pushes")))
}

/// Skips in the named group or queue. If neither is named, a queue is meant if there is one.
fn skip(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    let ActionArguments { tenant, group, source, endpoint, all } = arguments;
    let names_group = tenant.is_some() || group.is_some();
    let names_queue = endpoint.is_some() || source.is_some() || all.is_some();
    match (names_group, names_queue) {
        (true, true) => refuse(
            PageStatus::BadRequest,
            "--endpoint, --source and --all apply only to a queue. With --group, all of that group's refused samples are dropped",
        ),
        (true, false) => skip_held(arguments, state, who),
        (false, false) if !state.upstreams.load().queues.iter().any(EndpointQueue::is_in_use) => {
            skip_held(arguments, state, who)
        }
        (false, _) => skip_queued(arguments, state, who),
    }
}

/// Gives up the acknowledged samples of a group that the endpoints refuse, in all of its seats.
fn skip_held(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    let group = state.groups.first_seat(&arguments.find_group(state)?);
    ensure_led(&group, &group.view())?;
    let (called, status) = (describe_group(&group.name), state.ledgers.status(&group));
    let held = |samples| counted(samples, "held sample");
    let mut message = match skip_in_ledger(&group, state)? {
        Skipped { samples: 0, in_flight: 0 } => {
            let why = format!(
                "no held sample of {called} has been refused by the storage, so there is nothing to skip"
            );
            return refuse(PageStatus::Conflict, why);
        }
        Skipped { samples, in_flight: 0 } => format!("gave up {} of {called}", held(samples)),
        Skipped { samples: 0, in_flight } => {
            format!(
                "{} of {called} will be dropped, unless the current attempt succeeds",
                held(in_flight)
            )
        }
        Skipped { samples, in_flight } => format!(
            "gave up {} of {called}, and gives up {in_flight} more unless the current attempt \
             succeeds",
            held(samples)
        ),
    };
    if let Some(example) = status.refused.values().find_map(|it| it.example.as_ref()) {
        message += &format!(", such as {example}");
    }
    state.log.warn(&format!("{who} skips: {message}").replace(char::is_control, "\u{fffd}"));
    Ok((PageStatus::Ok, message))
}

fn skip_in_ledger(group: &GroupState, state: &AdminState) -> Result<Skipped, ActionError> {
    let Some(shared) = state.ledgers.all().get(&group.id).cloned() else {
        return Ok(Skipped { samples: 0, in_flight: 0 });
    };
    for _ in 0..LOCK_RETRIES_MAX {
        if let Some(mut ledger) = shared.ledger.try_lock() {
            let at = Moment { now: state.clock.now(), unix_now: state.clock.unix_now() };
            return Ok(ledger.skip(at));
        }
        thread::sleep(Duration::from_millis(1));
    }
    refuse(PageStatus::Conflict, "the group is busy, and nothing was skipped: try again")
}

/// Drops requests from an endpoint's queue. The endpoint may be omitted if only one has a queue.
fn skip_queued(arguments: &ActionArguments<'_>, state: &AdminState, who: &str) -> ActionResult {
    let scope = match arguments.all.as_deref() {
        None => SkipScope::First,
        Some(b"true") => SkipScope::All,
        Some(_) => return refuse(PageStatus::BadRequest, "all can only be true"),
    };
    let upstreams = state.upstreams.load_full();
    let queues = Vec::from_iter(upstreams.queues.iter().filter(|it| it.is_in_use()));
    let names: Vec<&str> = queues.iter().map(|it| it.endpoint.as_str()).collect();
    let queue = match (&arguments.endpoint, &queues[..]) {
        (_, []) => return refuse(PageStatus::NotFound, "no endpoint has a queue"),
        (None, [only]) => Some(only),
        (None, _) => None,
        (Some(name), all) => all.iter().find(|it| it.endpoint.as_bytes() == &**name),
    };
    let Some(EndpointQueue { endpoint, queue, .. }) = queue else {
        let why = format!(
            "name an endpoint with --endpoint (endpoint=). These have a queue: {}",
            names.join(", ")
        );
        return refuse(PageStatus::BadRequest, why);
    };
    let source = arguments.source.as_deref().map(|source| lossy_text(source).into_owned());
    let skipped = queue.skip(source, scope, state.clock.now());
    let skipped = skipped.map_err(|why| ActionError(PageStatus::Conflict, why))?;
    let line = format!("{who} skips in the queue of endpoint '{endpoint}': {skipped}");
    state.log.warn(&line.replace(char::is_control, "\u{fffd}"));
    Ok((PageStatus::Ok, skipped))
}

fn promoted_source(led: &ActionGroup) -> Result<Arc<SourceState>, ActionError> {
    let sources = led.group.sources();
    match sources.all.iter().find(|it| it.id == led.promoted.source) {
        Some(source) => Ok(source.clone()),
        None => refuse(
            PageStatus::Conflict,
            "the promoted replica has been silent for too long to be known",
        ),
    }
}

/// Logs an operator's action. `what` contains untrusted names, so control characters are replaced.
fn log_action(state: &AdminState, who: &str, what: &str, group: &GroupName) {
    let what = what.replace(char::is_control, "\u{fffd}");
    state.log.info(&format!("{who} wants {what} in {}", describe_group(group)));
}
