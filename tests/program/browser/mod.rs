//! The status page in a real Chromium. It shows a failover, keeps names from outside as text, sends
//! the requests that its buttons name, and copes with many groups and a small window.
//!
//! `.ci/install` brings Chromium and its driver; if one is missing the test fails.
//! `take_pictures` saves pictures of the page.

mod driver;
mod fake;
mod incident;
mod real_pair;
mod scene;
mod stage;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use crate::program::fresh_dir;
use crate::proxy::admin::with_admin_and;
use crate::proxy::admin_fleet::Fleet;
use crate::support::Endpoint;
use driver::Browser;
use fake::Fake;
use stage::Stage;

/// Names that would run a script if they became markup, and their form in a URL.
const HOSTILE: [(&str, &str); 2] = [
    ("<img src=x onerror=window.hacked=1>", "%3Cimg%20src%3Dx%20onerror%3Dwindow.hacked%3D1%3E"),
    ("\"><script>window.hacked=1</script>", "%22%3E%3Cscript%3Ewindow.hacked%3D1%3C%2Fscript%3E"),
];

/// The mark is lost if the page reloads.
const MARK: &str = "window.isTheSame = true";

/// The promoted source of the first group, as the page shows it.
const PROMOTED: &str = "document.querySelector('tr.on td')?.textContent";

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn a_failover_is_seen_as_it_happens_and_that_the_node_is_gone_too() {
    let mut stage = Stage::set("failover");
    let heavy = stage.source("acme", "metrics", "alpha", 50);
    let browser = Browser::start(&stage.dir);
    browser.open(&stage.url());
    browser.run(MARK);
    browser.until(&format!("{PROMOTED} === 'alpha'"));
    let _light = stage.source("acme", "metrics", "beta", 10);
    browser.until("document.querySelectorAll('#groups tbody tr').length === 2");
    browser.until_text("No loss is known");
    browser.run("document.querySelectorAll('main > details').forEach((it) => { it.open = true; })");
    browser.until_text("% were duplicates.");
    let row = browser.run("return document.querySelector('#groups tbody').innerText").to_string();
    assert!(!row.contains("lost in") && !row.contains("\\t0/"), "{row}");
    // The standby pushes requests meanwhile, so that the hand-over has samples to bridge.
    std::thread::sleep(Duration::from_secs(2));
    drop(heavy);
    browser.until(&format!("{PROMOTED} === 'beta'"));
    browser.until("document.querySelectorAll('#handovers tbody tr').length >= 1");
    let row = browser.run("return document.querySelector('#handovers tbody tr').innerText");
    let row = row.as_str().unwrap_or_default();
    for part in ["metrics, tenant acme", "alpha → beta", "silence"] {
        assert!(row.contains(part), "{part} in {row}");
    }
    browser.until("document.querySelector('tr.off') && !document.querySelector('tr.off button:not([hidden])')");
    browser.assert_no_errors();
    stage.kill();
    browser.until_text("This node does not answer any more.");
    browser.until_text("Its last status came at ");
    assert!(browser.holds("window.isTheSame"), "the page was loaded anew");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn names_from_outside_stay_text() {
    let stage = Stage::set("hostile");
    let sources: Vec<_> =
        HOSTILE.iter().map(|(_, coded)| stage.source("t", coded, coded, 7)).collect();
    let browser = Browser::start(&stage.dir);
    browser.open(&stage.url());
    browser.until("document.querySelectorAll('#groups tbody tr').length === 2");
    let names = browser.run(
        "const rows = [...document.querySelectorAll('#groups tbody tr')];
        return rows.map((it) => it.cells[0].textContent).sort()",
    );
    let mut expected = HOSTILE.map(|(name, _)| name);
    expected.sort();
    assert_eq!(names, json!(expected));
    for (name, _) in HOSTILE {
        browser.until_text(name);
    }
    let _turning = stage.source("t", "z", "%E2%80%AEx", 7);
    browser.until_text("\\u{202e}x");
    // The dialog shows the same names.
    browser.run("document.querySelector('#groups tbody tr .do button:last-child').click()");
    browser.until("document.querySelector('#ask').open");
    assert!(browser.text().contains("window.hacked=1"));
    assert!(browser.holds("window.hacked === undefined"));
    assert_eq!(browser.run("return document.querySelectorAll('img').length"), json!(0));
    assert_eq!(browser.run("return document.scripts.length"), json!(1));
    // The page's policy keeps the browser from running a script, even if one got in.
    browser.assert_no_errors();
    browser.run(
        "const it = document.createElement('script');
        it.textContent = 'window.hacked = 1';
        document.body.append(it)",
    );
    assert!(browser.holds("window.hacked === undefined"), "the policy forbids it");
    drop(sources);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn a_click_on_promote_asks_first_and_then_the_source_is_promoted() {
    let stage = Stage::set("promote");
    let _first = stage.source("acme", "metrics", "alpha", 50);
    let browser = Browser::start(&stage.dir);
    browser.open(&stage.url());
    browser.until(&format!("{PROMOTED} === 'alpha'"));
    let _other = stage.source("acme", "metrics", "beta", 50);
    browser.until("document.querySelectorAll('#groups tbody tr').length === 2");
    click_standby(&browser);
    browser.until_text("Promote beta in metrics, tenant acme?");
    let asked = "performance.getEntriesByType('resource').filter((it) => it.name.includes('/-/'))";
    assert_eq!(
        browser.run(&format!("return {asked}.length")),
        json!(0),
        "not before it is confirmed"
    );
    browser.click("#ask-yes");
    browser.until("document.querySelector('#ask-answer').textContent");
    let path = format!("{}-/promote?tenant=acme&group=metrics&source=beta", stage.url());
    assert_eq!(browser.run(&format!("return {asked}.map((it) => it.name)")), json!([path]));
    browser.click("#ask-no");
    browser.until("!document.querySelector('#ask').open");
    browser.until(&format!("{PROMOTED} === 'beta'"));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn an_action_is_sent_as_a_post_with_encoded_names_and_its_answer_is_shown_as_text() {
    let (name, coded) = HOSTILE[0];
    let mut document = fake::empty();
    let sources =
        vec![fake::source("a", 50, None, 300), fake::source(name, 10, Some("a is heavier"), 300)];
    let mut pinned = fake::group("t & u", "größe", "a", sources);
    pinned["pinned"] = true.into();
    document["groups"] = json!([pinned]);
    let fake = Fake::start(document);
    let browser = Browser::start(&fresh_dir("browser-wish"));
    browser.open(&fake.url());
    browser.until(&format!("{PROMOTED} === 'a'"));
    browser.until_text("a is heavier");
    click_standby(&browser);
    browser.click("#ask-no");
    assert_eq!(fake.actions(), Vec::<String>::new());
    click_standby(&browser);
    browser.click("#ask-yes");
    browser.until_text("<b>it</b> has the seat");
    browser.click("#ask-no");
    browser.click(".group > header > button");
    browser.until_text("Unpin größe, tenant t & u?");
    browser.click("#ask-yes");
    browser.until_text("there is no such source");
    let names = "tenant=t+%26+u&group=gr%C3%B6%C3%9Fe";
    let coded = coded.replace("%20", "+");
    let actions = fake.actions();
    let expected =
        [format!("POST /-/pin?{names}&source={coded} "), format!("POST /-/unpin?{names} ")];
    assert_eq!(actions.len(), 2, "{actions:#?}");
    for (action, expected) in actions.iter().zip(expected) {
        assert!(action.starts_with(&expected), "{expected} in {action}");
        // The server compares these headers to tell its own page from another site's.
        let origin = format!("\r\nOrigin: {}\r\n", fake.url().trim_end_matches('/'));
        assert!(action.contains(&origin) && action.contains("\r\nSec-Fetch-Site: same-origin\r\n"));
    }
    assert!(browser.holds("window.hacked === undefined"));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn losses_are_acknowledged_with_a_click() {
    let fake = Fake::start(scene::document(30));
    let browser = Browser::start(&fresh_dir("browser-acknowledge"));
    browser.open(&fake.url());
    browser.until("!document.querySelector('#acknowledge').hidden");
    browser.click("#acknowledge");
    browser.click("#ask-yes");
    browser.until("document.querySelector('#ask-answer').textContent");
    let actions = fake.actions();
    assert!(matches!(&actions[..], [it] if it.starts_with("POST /-/acknowledge")), "{actions:?}");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn a_repair_command_stands_alone_with_a_button_that_copies_it() {
    let document = scene::document(2);
    let fake = Fake::start(document.clone());
    let browser = Browser::start(&fresh_dir("browser-copy"));
    browser.open(&fake.url());
    browser.until_text("Replace each URL");
    browser.click("#losses .command button");
    browser.until_text("Copied");
    assert_eq!(browser.run("return getSelection().toString()"), document["losses"][0]["repair"]);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn five_hundred_groups_are_updated_in_a_moment() {
    let fake = Fake::start(fake::many(500, 0));
    let browser = Browser::start(&fresh_dir("browser-many"));
    browser.open(&fake.url());
    browser.until("document.querySelectorAll('.group').length === 500");
    // A person who looks at all groups makes the page do the most work.
    let update = "const observer = new MutationObserver(() => {});
        observer.observe(document.querySelector('.group').parentElement,
            { subtree: true, childList: true, attributes: true, characterData: true });
        const changesOf = (turn) => {
            seen = { ...seen, ...turn };
            draw();
            return observer.takeRecords();
        };
        const [first, next] = arguments[0];
        changesOf(first);
        const changes = changesOf(next), repeated = changesOf(next);
        observer.disconnect();
        const added = changes.flatMap((it) => [...it.addedNodes]);
        const elements = added.filter((it) => it.nodeType === Node.ELEMENT_NODE);
        return [changes.length, elements.length, repeated.length]";
    let turns: Vec<Value> = (2..4).map(|turn| fake::many(500, turn)).collect();
    for (what, before) in [
        ("all closed", ""),
        ("all open", "for (const it of seen.groups) opened.set(keyOfGroup(it), true)"),
    ] {
        browser.run(before);
        let counts = browser.run_with(update, &json!([turns]));
        let [changes, elements, repeated] = [0, 1, 2].map(|at| counts[at].as_u64());
        note(&format!("500 groups of 4, {what}: {} changes of the page", counts[0]));
        // New figures change texts and make no element. An unchanged status changes nothing.
        assert_eq!([elements, repeated], [Some(0); 2], "{what}: {counts}");
        assert_eq!(changes > Some(0), what.ends_with("open"), "only open groups show the figures");
    }
    browser.assert_no_errors();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn the_page_asks_only_for_the_groups_and_losses_that_it_shows_and_finds_the_others() {
    let fleet = Fleet::start(200);
    let browser = Browser::start(&fresh_dir("browser-fleet"));
    browser
        .open(&format!("http://{}/", fleet.proxy.running.admin_address().expect("there is one")));
    let shows = |groups: usize| {
        let shown = "document.querySelectorAll('.group').length";
        browser.until(&format!("{shown} === {groups} && seen.groups.length === {groups}"));
    };
    browser.until_text("200 · 6 with a problem · 1 pinned");
    shows(50);
    let names = "return [...document.querySelectorAll('.toggle .dim')].map((it) => it.textContent)";
    let names = browser.run(names);
    assert_eq!(
        [&names[0], &names[6], &names[7]],
        ["tenant team-190", "tenant team-199", "tenant team-000"]
    );
    assert!(browser.holds("document.querySelector('.why').textContent.includes('answers 400')"));
    browser.until_text("6 periods");
    assert!(browser.holds("seen.losses.length === 4 && !$('acknowledge').hidden"));
    browser.click("#more-losses");
    browser.until("$('losses').children.length === 6 && $('more-losses').hidden");
    browser.until_text("Show 100 more of 150");
    browser.run("$('more-groups').click()");
    shows(150);
    let filter = |text: &str| {
        browser.run_with(
            "const filter = document.querySelector('#filter');
            filter.value = arguments[0];
            filter.dispatchEvent(new Event('input'))",
            &json!([text]),
        )
    };
    filter("pinned");
    browser.until_text("1 of 200");
    browser.until("document.querySelector('.toggle .dim').textContent === 'tenant team-199'");
    filter("TEAM-1");
    browser.until_text("Show 50 more of 50");
    shows(50);
    filter("a&groups=x #%");
    browser.until_text("No group matches the filter.");
    filter("team-17");
    shows(10);
    browser.run("document.querySelector('.toggle').click()");
    browser.until("document.querySelectorAll('.detail:not([hidden]) tbody tr').length === 2");
    browser.assert_no_errors();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn a_row_stays_the_same_element_while_its_figures_change() {
    let fake = Fake::start(fake::many(3, 0));
    let browser = Browser::start(&fresh_dir("browser-same"));
    browser.open(&fake.url());
    browser.until_text("group-002");
    browser.run(
        "document.querySelector('.group:nth-child(2) .do button:not([hidden])').focus();
        window.wasFocused = document.activeElement",
    );
    let mut next = fake::many(4, 9);
    // The changed group comes first now; the others stay where they are.
    next["groups"][2]["marks"] = json!([fake::mark("wrong", "no node leads")]);
    next["groups"].as_array_mut().expect("a list")[..3].rotate_right(1);
    fake.show(next);
    browser.until("document.querySelectorAll('.group').length === 4");
    browser.until("document.querySelector('.group .name').textContent === 'group-002'");
    assert!(browser.holds("document.activeElement === window.wasFocused"), "the focus is lost");
    fake.show(fake::many(1, 10));
    browser.until("document.querySelectorAll('.group').length === 1");
    fake.show(fake::empty());
    browser.until_text("No source has pushed yet.");
    browser.assert_no_errors();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn a_hidden_page_sends_no_request_and_a_visible_one_does_at_once() {
    let fake = Fake::start(fake::many(1, 0));
    let browser = Browser::start(&fresh_dir("browser-hidden"));
    browser.open(&fake.url());
    browser.until_text("group-000");
    let turn = |hidden: bool| {
        browser.run_with(
            "Object.defineProperty(document, 'hidden', { value: arguments[0], configurable: true });
            document.dispatchEvent(new Event('visibilitychange'))",
            &json!([hidden]),
        )
    };
    turn(true);
    browser.until("!isAsking");
    let before = fake.looks();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(fake.looks(), before);
    turn(false);
    crate::support::until("it asks again", || fake.looks() > before + 1);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn nothing_sticks_out_on_a_phone() {
    let fake = Fake::start(scene::document(4));
    let browser = Browser::start(&fresh_dir("browser-phone"));
    browser.resize(360, 740);
    browser.open(&fake.url());
    browser.until_text("its weight is smaller");
    assert_no_sideways(&browser);
    click_standby(&browser);
    browser.until("document.querySelector('#ask').open");
    assert_no_sideways(&browser);
    browser.assert_no_errors();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn times_are_in_the_nodes_zone_and_say_what_began_then() {
    let mut document = scene::document(1);
    // 2027-01-15 08:00:00 UTC.
    document["now"] = 1_800_000_000_000_i64.into();
    document["health"]["replicas"][0]["since"] = document["now"].clone();
    document["zone"] = json!({ "name": "IST", "offset": 19_800_000 });
    let fake = Fake::start(document);
    let browser = Browser::start(&fresh_dir("browser-zone"));
    browser.set_zone("America/New_York");
    browser.open(&fake.url());
    browser.until_text("up since 13:30:00 IST");
    browser.until("document.querySelector('#about').textContent.endsWith('13:30:00 IST')");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn a_long_name_keeps_its_end_on_a_phone() {
    let name = "prometheus_kube_prometheus_stack_production_eu_central_1_replica_0";
    let text = scene::document(4).to_string();
    let text = ["prom-fra", "batch"].iter().fold(text, |text, it| text.replace(it, name));
    let fake = Fake::start(text.parse().expect("it is still JSON"));
    let browser = Browser::start(&fresh_dir("browser-long"));
    browser.resize(390, 4000);
    browser.open(&fake.url());
    browser.until_text("its weight is smaller");
    let cut = "const texts = [...document.querySelectorAll('main *')].filter((it) =>
            !it.children.length && it.textContent.includes(arguments[0]) && it.checkVisibility());
        const isCut = (it) => {
            const range = document.createRange();
            range.selectNodeContents(it);
            return range.getBoundingClientRect().right > it.closest('.sheet').getBoundingClientRect().right;
        };
        return [texts.length > 10, texts.filter(isCut).map((it) => it.textContent)]";
    assert_eq!(browser.run_with(cut, &json!([name])), json!([true, []]));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn promote_is_offered_only_where_the_node_would_take_it() {
    let group = |name, weight_of_a, silence_of_a, is_pinned: bool| {
        let a = fake::source("a", weight_of_a, Some("it waits"), silence_of_a);
        let others = [fake::source("b", 10, None, 0), fake::source("c", 10, Some("it waits"), 0)];
        let mut group = fake::group("", name, "b", [a].into_iter().chain(others).collect());
        group["pinned"] = is_pinned.into();
        group
    };
    let mut document = fake::empty();
    document["groups"] = json!([
        group("outweighed", 50, 0, false),
        group("alone", 50, 60_000, false),
        group("pinned", 10, 0, true)
    ]);
    let fake = Fake::start(document);
    let browser = Browser::start(&fresh_dir("browser-offers"));
    browser.open(&fake.url());
    browser.until_text("outweighed");
    let offers = "return [...document.querySelectorAll('.do button:first-child:not([hidden])')]
        .map((it) => it.ariaLabel)";
    assert_eq!(browser.run(offers), json!(["promote a in outweighed", "promote c in alone"]));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn a_login_in_the_url_works_and_a_changed_password_is_named() {
    let dir = fresh_dir("browser-login");
    let web = dir.join("web.yml");
    let set_password = |password| {
        let hash = bcrypt::hash(password, 4).expect("a valid cost");
        std::fs::write(&web, format!("basic_auth_users:\n  ann: {hash}\n")).expect("a new file");
    };
    set_password("old");
    let endpoint = Endpoint::storage();
    let proxy =
        with_admin_and(&endpoint, |cli| cli.admin_web_config = Some(web.display().to_string()));
    let browser = Browser::start(&dir);
    let admin = proxy.running.admin_address().expect("there is one");
    browser.open(&format!("http://ann:old@{admin}/"));
    browser.until_text("Waiting for the first sender");
    set_password("new");
    browser.until_text("no longer accepts your login");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs Chromium")]
fn a_dead_replica_stays_in_its_groups_table_and_in_the_filter() {
    let stage = Stage::with_flags("dead", "--health-expiry-max 3s");
    let [_alpha, beta] =
        [("alpha", 50), ("beta", 10)].map(|it| stage.source("", "pair", it.0, it.1));
    let _other = stage.source("", "lone", "gamma", 1);
    let browser = Browser::start(&stage.dir);
    browser.open(&stage.url());
    // Until then a pause of its own may look like its end.
    browser.until("seen?.up > 10000 && seen.health.replicas_up === 3");
    drop(beta);
    browser.until("seen.groups.every((it) => it.sources.length === 1)");
    browser.run("$('filter').value = 'beta'");
    browser.until("document.querySelectorAll('.group').length === 1");
    browser.until("/^beta.*down since/.test(document.querySelector('tr.off').textContent)");
    browser.assert_no_errors();
}

#[test]
#[ignore = "a tool, and no test: it saves pictures of the page in $HIGHLANDER_SCREENS"]
fn take_pictures() {
    let dir = PathBuf::from(std::env::var_os("HIGHLANDER_SCREENS").expect("it names a folder"));
    let browser = Browser::start(&fresh_dir("browser-screens"));
    for (name, groups, width, height) in [
        ("one", 1, 1180, 900),
        ("thirty", 30, 1180, 1100),
        ("hundred", 100, 1180, 1100),
        ("narrow", 2, 390, 1900),
    ] {
        let fake = Fake::start(scene::document(groups));
        for scheme in ["light", "dark"] {
            browser.prefer(scheme);
            browser.resize(width, height);
            browser.open(&fake.url());
            browser.until_text("is missing targets");
            if groups == 30 {
                browser.run("document.querySelectorAll('.toggle')[1].click()");
            }
            browser.screenshot(&dir.join(format!("{name}-{scheme}.png")));
        }
    }
    browser.assert_no_errors();
}

/// Clicks the first button that a standby has: Promote, or else Pin.
fn click_standby(browser: &Browser) {
    // A group below the window is laid out only when it comes into view.
    browser.run("document.querySelector('.group').scrollIntoView()");
    browser.until("document.querySelector('#groups tbody tr').checkVisibility({ contentVisibilityAuto: true })");
    browser.click("#groups tbody tr:not(.on) .do button:not([hidden])");
}

fn assert_no_sideways(browser: &Browser) {
    let width = browser.run("return document.documentElement.scrollWidth");
    assert!(width.as_u64().is_some_and(|width| width <= 360), "{width}");
}

/// Prints even if the test passes: libtest swallows the output of a passing test.
fn note(what: &str) {
    let _ = writeln!(std::io::stderr(), "browser: {what}");
}
