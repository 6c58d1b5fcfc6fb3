//! Commands `highlander status` and `highlander ctl`: the admin listener of a node, used from a
//! terminal.

mod client;
mod table;

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::base::limits::{LEAD_TRANSFER_MAX, OPERATOR_REQUEST_MAX};
use crate::cli::{AdminTarget, Ctl, Status};
use client::{AdminAnswer, AdminMethod};

/// Interval between two looks at the status while an action is under way.
const STATUS_EVERY: Duration = Duration::from_millis(300);
/// Longest wait for an action. One that is open for longer has failed, or a series of the old
/// source has not come from the new one.
const OPEN_MAX: Duration = Duration::from_secs(OPERATOR_REQUEST_MAX.0 / 1000 + 30);
/// Longest wait for another leader: first a hand-over in the group has to end, then another node
/// has to take the lead.
const TRANSFER_MAX: Duration = Duration::from_millis(LEAD_TRANSFER_MAX.0 * 2 + 1000);
/// Exit code for wrong arguments.
const USAGE: u8 = 2;

/// Prints the status of a node. Fails if the node is not ready.
pub fn status(options: &Status) -> ExitCode {
    let document = match fetch_status(&options.admin_target()) {
        Ok(document) => document,
        Err(why) => return fail(&why),
    };
    print!("{}", table::status_text(&document));
    match document["ready"] {
        Value::Bool(true) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Has a node do an action, and waits until it is done.
pub fn ctl(options: &Ctl) -> ExitCode {
    const ACTIONS: [&str; 7] = ["promote", "pin", "unpin", "drain", "handover", "reload", "skip"];
    if !ACTIONS.contains(&options.act.as_str()) {
        let action = table::plain(&options.act);
        eprintln!(
            "highlander: '{action}' is none of promote, pin, unpin, drain, handover, reload and skip"
        );
        return ExitCode::from(USAGE);
    }
    let node = options.admin_target();
    let AdminAnswer { status, body } = match node.ask(AdminMethod::Post, &target(options)) {
        Ok(answer) => answer,
        Err(error) => return fail(&unreachable(&options.admin, &error)),
    };
    let answer: Value = serde_json::from_str(&body).unwrap_or_default();
    match (status, answer["message"].as_str(), answer["error"].as_str()) {
        (200, Some(message), _) => {
            println!("{}", table::plain(message));
            ExitCode::SUCCESS
        }
        (202, Some(message), _) => {
            println!("{}", table::plain(message));
            if options.no_wait { ExitCode::SUCCESS } else { wait(options, &node) }
        }
        (_, _, Some(error)) => {
            error.lines().for_each(|line| _ = fail(&table::plain(line)));
            ExitCode::FAILURE
        }
        _ => fail(&format!("{} answers {status}: {}", options.admin, table::plain(body.trim()))),
    }
}

fn target(options: &Ctl) -> String {
    let mut target = format!("/-/{}", options.act);
    let all = options.all.then(|| "true".to_owned());
    let parts = [
        ("tenant", &options.tenant),
        ("group", &options.group),
        ("source", &options.source),
        ("endpoint", &options.endpoint),
        ("all", &all),
    ];
    for (name, value) in parts {
        if let Some(value) = value {
            target.push(if target.contains('?') { '&' } else { '?' });
            let value =
                percent_encoding::utf8_percent_encode(value, percent_encoding::NON_ALPHANUMERIC);
            target += &format!("{name}={value}");
        }
    }
    target
}

/// Waits until no group has an open request, and prints the result.
fn wait(options: &Ctl, node: &AdminTarget<'_>) -> ExitCode {
    let begun = Instant::now();
    loop {
        thread::sleep(STATUS_EVERY);
        let document = match fetch_status(node) {
            Ok(document) => document,
            Err(why) => return fail(&why),
        };
        let groups: Vec<&Value> = selected_groups(&document, options).collect();
        let waited = begun.elapsed();
        let open_max = if options.act == "handover" { TRANSFER_MAX } else { OPEN_MAX };
        match groups.iter().map(|group| action_progress(group, options)).max() {
            Some(ActionProgress::Done) => {
                println!("done after {:.1} s", waited.as_secs_f64());
                return ExitCode::SUCCESS;
            }
            Some(ActionProgress::GivenUp) => {
                return fail("it was given up; the log of the node says more");
            }
            Some(ActionProgress::Elsewhere) => return fail("another node leads now: ask that one"),
            None => return fail("the group is not known any more"),
            Some(ActionProgress::Open) if waited > open_max => return fail("it is still open"),
            Some(ActionProgress::Open) => {}
        }
    }
}

/// Progress of an action in one group, the worst last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ActionProgress {
    Done,
    Open,
    /// The node gave up the request.
    GivenUp,
    /// Another node leads the group now.
    Elsewhere,
}

fn action_progress(group: &Value, options: &Ctl) -> ActionProgress {
    if options.act == "handover" {
        return match group["lead"].as_str() {
            Some("another") => ActionProgress::Done,
            _ => ActionProgress::Open,
        };
    }
    if group["lead"] != "us" {
        return ActionProgress::Elsewhere;
    }
    let sits = group["promoted"].as_str() == options.source.as_deref();
    let is_pinned = group["pinned"] == true;
    let has_come = match options.act.as_str() {
        "promote" => sits,
        "pin" => is_pinned && (sits || options.source.is_none()),
        "unpin" => !is_pinned,
        _ => !sits && group["promoted"].is_string(),
    };
    match (group["wish"].is_null(), has_come, group["stage"] == "steady") {
        (true, true, true) => ActionProgress::Done,
        (true, false, _) => ActionProgress::GivenUp,
        (false, _, _) | (true, true, false) => ActionProgress::Open,
    }
}

/// Returns the groups that the arguments name.
fn selected_groups<'d>(document: &'d Value, options: &Ctl) -> impl Iterator<Item = &'d Value> {
    let is_named = options.tenant.is_some() || options.group.is_some();
    let (tenant, group) = (options.tenant.clone(), options.group.clone());
    let all = document["groups"].as_array().map(Vec::as_slice).unwrap_or_default();
    // A drained source is known in few of the groups.
    let drained = options.source.clone().filter(|_| options.act == "drain");
    all.iter().filter(move |it| {
        let is = |key: &str, wanted: &Option<String>| {
            it[key].as_str() == Some(wanted.as_deref().unwrap_or_default())
        };
        let sources = it["sources"].as_array().map(Vec::as_slice).unwrap_or_default();
        let has = |name: &String| sources.iter().any(|source| source["name"] == *name);
        (!is_named || (is("tenant", &tenant) && is("group", &group)))
            && drained.as_ref().is_none_or(has)
    })
}

fn fetch_status(node: &AdminTarget<'_>) -> Result<Value, String> {
    let (admin, asked) = (node.admin, node.ask(AdminMethod::Get, "/status"));
    let answer = asked.map_err(|error| unreachable(admin, &error))?;
    let body = table::plain(answer.body.trim());
    match (answer.status, serde_json::from_str(&answer.body)) {
        (200, Ok(document)) => Ok(document),
        (status, _) => Err(format!("{admin} answers {status}: {body:.200}")),
    }
}

fn unreachable(admin: &str, error: &std::io::Error) -> String {
    format!("no answer from the admin listener at {admin}: {error}; the node needs --admin")
}

fn fail(why: &str) -> ExitCode {
    eprintln!("highlander: {why}");
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn options(action: &str, group: Option<&str>, source: &str) -> Ctl {
        Ctl {
            act: action.into(),
            group: group.map(str::to_owned),
            source: Some(source.into()),
            ..Ctl::default()
        }
    }

    #[test]
    fn names_are_written_as_a_query_has_them() {
        let target = target(&options("pin", Some("a&b"), "ü /7"));
        assert_eq!(target, "/-/pin?group=a%26b&source=%C3%BC%20%2F7");
    }

    #[test]
    fn an_action_is_done_when_the_group_shows_it_and_this_node_still_leads() {
        let group = |name: &str, promoted: &str, pinned: bool| {
            json!({ "tenant": "", "group": name, "promoted": promoted, "pinned": pinned, "wish": null,
                "lead": "us", "stage": "steady", "sources": [{ "name": "x" }, { "name": "y" }] })
        };
        let (a, b) = (group("a", "x", true), group("b", "y", false));
        let with = |key: &str, value: Value| {
            let mut group = a.clone();
            group[key] = value;
            group
        };
        let state = |action: &str, source: &str, group: &Value| {
            action_progress(group, &options(action, None, source))
        };
        assert_eq!(state("promote", "x", &a), ActionProgress::Done);
        assert_eq!(state("promote", "y", &a), ActionProgress::GivenUp);
        assert_eq!(state("pin", "y", &b), ActionProgress::GivenUp);
        assert_eq!(state("pin", "x", &a), ActionProgress::Done);
        assert_eq!(state("unpin", "y", &b), ActionProgress::Done);
        assert_eq!(state("drain", "y", &a), ActionProgress::Done);
        assert_eq!(state("drain", "x", &a), ActionProgress::GivenUp);
        assert_eq!(state("drain", "y", &with("promoted", Value::Null)), ActionProgress::GivenUp);
        assert_eq!(state("promote", "x", &with("stage", "open".into())), ActionProgress::Open);
        assert_eq!(state("promote", "y", &with("wish", json!({}))), ActionProgress::Open);
        let elsewhere = with("lead", "another".into());
        assert_eq!(state("drain", "y", &elsewhere), ActionProgress::Elsewhere);
        assert_eq!(state("handover", "", &elsewhere), ActionProgress::Done);
        assert_eq!(state("handover", "", &with("lead", "nobody".into())), ActionProgress::Open);
        let document = json!({ "groups": [a, b] });
        let named = |action, group, source| {
            selected_groups(&document, &options(action, group, source)).count()
        };
        assert_eq!((named("pin", Some("a"), "x"), named("pin", None, "x")), (1, 2));
        assert_eq!((named("drain", None, "x"), named("drain", None, "z")), (2, 0));
    }
}
