//! The dashboard in a real browser, while nodes are killed, broken and restarted.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use crate::support::browser::{self, Browser};
use crate::support::{eventually, Client, Cluster, Plan, Request};
use serde_json::{json, Value};

const NODES: usize = 5;
/// The text of the page, shown if a wait fails.
pub const TEXT: &str = "document.body?.innerText.slice(0, 1500)";

/// Elements that can have the keyboard focus, in document order.
const REACHABLE: &str =
    "[...document.querySelectorAll('a[href], button, select, summary, :is(ol, svg)[tabindex=\"0\"]')]\
     .filter((e) => !e.disabled && e.offsetParent !== null || e.className === 'skip')";

/// Accessibility problems of the page; empty if there are none.
const FLAWS: &str = r#"(() => {
  const flaws = [];
  const need = (ok, what) => ok || flaws.push(what);
  const all = (selector) => [...document.querySelectorAll(selector)];
  const name = (e) => (e.getAttribute('aria-label') || (e.labels && e.labels[0] && e.labels[0].textContent) ||
    (e.getAttribute('aria-labelledby') || '').split(' ').map((id) => id && document.getElementById(id)?.textContent).join(' ') ||
    e.textContent || '').trim();
  for (const landmark of ['main', 'header', 'footer', 'nav', 'h1']) need(all(landmark).length === 1, `not one ${landmark}`);
  need(document.documentElement.lang, 'no language');
  need(document.documentElement.scrollWidth <= document.documentElement.clientWidth, 'scrolls sideways');
  need(document.title, 'no title');
  for (const e of all('button, a, select, input, textarea, dialog, [role=img], nav, section, ol[tabindex]')) need(name(e), `no name: ${e.outerHTML.slice(0, 80)}`);
  for (const e of all('section')) need(e.hasAttribute('aria-labelledby'), `no label: ${e.className}`);
  const ids = all('[id]').map((e) => e.id);
  need(new Set(ids).size === ids.length, 'an id twice');
  for (const e of all('[aria-labelledby], [aria-describedby]'))
    for (const id of `${e.getAttribute('aria-labelledby') || ''} ${e.getAttribute('aria-describedby') || ''}`.split(' '))
      need(!id || document.getElementById(id), `nothing is called ${id}`);
  let level = 0;
  for (const e of all('h1, h2, h3')) { const n = Number(e.tagName[1]); need(n <= level + 1, `${e.textContent}: skips a level`); level = n; }
  need(all('[aria-live=polite]').length === 1 && all('[aria-live=assertive]').length === 0, 'news are not polite');
  need(all('[tabindex]').every((e) => e.tabIndex <= 0), 'an order of its own');
  const rgb = (text) => (text.match(/[\d.]+/g) || []).map(Number);
  const light = ([r, g, b]) => { const f = (v) => (v /= 255) <= 0.03928 ? v / 12.92 : ((v + 0.055) / 1.055) ** 2.4; return 0.2126 * f(r) + 0.7152 * f(g) + 0.0722 * f(b); };
  const ground = (e) => { for (; e; e = e.parentElement) { const c = rgb(getComputedStyle(e).backgroundColor); if (c.length === 3 || c[3] === 1) return c; } return [255, 255, 255]; };
  for (const e of all('body *')) {
    const isText = [...e.childNodes].some((n) => n.nodeType === 3 && n.textContent.trim());
    if (!isText || e.closest('svg, script, style, noscript, option, :disabled') || e.offsetParent === null) continue;
    const [a, b] = [light(rgb(getComputedStyle(e).color)), light(ground(e))].sort((x, y) => y - x);
    const contrast = (a + 0.05) / (b + 0.05);
    need(contrast >= 4.5, `contrast ${contrast.toFixed(2)}: ${e.className} ${e.textContent.slice(0, 30)}`);
  }
  return flaws;
})()"#;

fn browser() -> Option<Browser> {
    browser::start("the dashboard in a browser", &[])
}

fn open(browser: &mut Browser, cluster: &Cluster, node: usize) -> String {
    let origin = format!("http://localhost:{}", cluster.port(node));
    browser.open(&format!("{origin}/"));
    let healthy = "document.querySelector('#verdict')?.textContent === 'All 5 nodes are healthy'";
    browser.wait("five healthy nodes are shown", healthy, TEXT);
    let asks =
        "[...document.querySelectorAll('#insecure, #sign-in, #sign-out, #tokens')].some((e) => !e.hidden)";
    assert_eq!(browser.eval(asks), false, "without security there is nothing to sign in to");
    origin
}

/// Several tests require that a page has no problems. That proves nothing unless each kind of problem is reported.
#[test]
fn the_browser_reports_each_kind_of_problem() {
    let cluster = Cluster::start(1);
    let Some(mut browser) = browser() else { return };
    browser.open(&format!("http://localhost:{}/", cluster.port(0)));
    for (mistake, report) in [
        ("console.warn('a warning')", "a warning"),
        ("setTimeout(() => { throw new Error('an exception'); })", "an exception"),
        ("fetch('/v1/kv/missing')", "/v1/kv/missing"),
        ("document.body.setAttribute('style', 'color: red')", "Content Security Policy"),
    ] {
        browser.eval(mistake);
        eventually(report, browser::PAGE_LIMIT, || {
            // Reports arrive with the response to a call.
            browser.eval("0");
            let problems = browser.problems.join("\n");
            problems.contains(report).then_some(()).ok_or(problems)
        });
    }
}

fn card(i: usize) -> String {
    format!("document.querySelector('.node-card[data-key=node{i}]')")
}

fn wait_health(browser: &mut Browser, i: usize, health: &str) {
    let expression = format!("{}?.dataset.health === '{health}'", card(i));
    browser.wait(&format!("node{i} is shown as {health}"), &expression, TEXT);
}

/// Waits for an event in the timeline.
fn wait_event(browser: &mut Browser, what: &str, node: usize, component: &str) {
    let expression = format!(
        "[...document.querySelectorAll('#events [data-what={what}] .who')]\
         .some((who) => who.textContent === '{}')",
        format!("node{node} {component}").trim()
    );
    browser.wait(&format!("{what} of node{node} {component}"), &expression, TEXT);
}

/// The page shows all five nodes, the leader, failures and events. It reports when its own node is unreachable, sends
/// requests to no other node, and causes no errors.
#[test]
fn shows_the_cluster() {
    let Some(mut browser) = browser() else { return };
    let plan = Plan { flags: vec!["--enable-fault-injection".into()], ..Plan::nodes(NODES) };
    let mut cluster = Cluster::start_plan(&plan);
    let leader = cluster.leader();
    let (own, other) = ((leader + 1) % NODES, (leader + 2) % NODES);
    // Otherwise the first steps come and go with the health of the nodes.
    cluster.must_put(own, "a", "1");
    cluster.wait_converged();
    let origin = open(&mut browser, &cluster, own);
    roles(&mut browser, leader);
    looks(&mut browser);
    keyboard(&mut browser);
    resources(&mut browser);
    chart_values(&mut browser);

    breaks(&mut browser, other);
    cluster.kill9(other);
    wait_health(&mut browser, other, "down");
    wait_event(&mut browser, "unreachable", other, "");
    let says = browser.eval(&format!("{}.querySelector('.says').textContent", card(other)));
    assert!(says.as_str().unwrap().contains("Down for "), "{says}");
    let carries_on = "document.querySelector('#verdict-more').textContent.includes('4 of 5 nodes are up')";
    browser.wait("the others carry on", carries_on, TEXT);
    flawless(&mut browser, "with a node down");
    cluster.restart(other);
    wait_health(&mut browser, other, "healthy");
    wait_event(&mut browser, "reachable", other, "");

    assert_eq!(browser.problems, Vec::<String>::new());
    let elsewhere: Vec<_> = browser
        .requested
        .iter()
        .filter(|url| !url.starts_with(&format!("{origin}/")) && !url.starts_with("data:"))
        .collect();
    assert_eq!(elsewhere, Vec::<&String>::new());
    comes_back(&mut browser, &mut cluster, own);
}

fn roles(browser: &mut Browser, leader: usize) {
    let count = |selector: &str| format!("document.querySelectorAll('{selector}').length");
    let leads = format!("{}.querySelector('.role').textContent === 'leader'", card(leader));
    browser.wait("the leader is shown as such", &leads, TEXT);
    let follow = format!("{} === {}", count(".node-card .role[data-role=follower]"), NODES - 1);
    browser.wait("the others follow", &follow, TEXT);
    for (selector, expected) in [
        (".node-card", NODES),
        (".node-card .role[data-role=leader]", 1),
        ("#picture .node", NODES),
        ("#picture .node[data-role=leader]", 1),
        ("#picture line", NODES - 1),
        ("#break button:not(:disabled)", 11),
    ] {
        assert_eq!(browser.eval(&count(selector)), expected, "{selector}");
    }
    let parts = browser.eval(&count(".node-card .parts > li"));
    assert!(parts.as_u64().unwrap() >= 6 * NODES as u64, "{parts} components");
    let shown =
        "[...document.querySelectorAll('.parts [data-state=healthy]')].some((e) => e.checkVisibility())";
    assert_eq!(browser.eval(shown), false, "healthy components are collapsed");
}

fn resources(browser: &mut Browser) {
    for i in 0..NODES {
        let facts = format!(".node-card[data-key=node{i}] .facts");
        browser.wait_text(&format!("{facts} [data-key=Version]"), env!("CARGO_PKG_VERSION"));
        browser.wait_text(&format!("{facts} [data-key=Memory]"), "MiB of ");
        browser.wait_text(&format!("{facts} [data-key='Free disk']"), "iB of ");
    }
}

/// The time axis has round times, and both the mouse and the keyboard read the values at a time.
fn chart_values(browser: &mut Browser) {
    let labels = "[...document.querySelectorAll('#rate .axis')].map((label) => label.textContent).join()";
    let are_minutes = format!(r"/^((\d\d:\d\d|\w+ \d+)(,|$)){{3,6}}$/.test({labels})");
    browser.wait("the axis has whole minutes", &are_minutes, labels);
    browser.point_at("#rate");
    browser.wait_text("#rate + .cursor", "writes");
    browser.wait_text("#time + .cursor", "median");
    flawless(browser, "with the values of a chart");
    browser.point_at("#verdict");
    browser.wait("the values go", "document.querySelector('#rate + .cursor').hidden", TEXT);
    browser.tab_to("#rate");
    browser.press("ArrowRight");
    let values = "document.querySelector('#rate + .cursor').textContent";
    let are_latest = format!(r"/^\d\d:\d\d:\d\dall [\d.]+writes [\d.]+errors 0$/.test({values})");
    browser.wait("the latest values are shown", &are_latest, values);
}

/// Checks both colour schemes at desktop and phone size: no horizontal scrolling and no accessibility problems.
fn looks(browser: &mut Browser) {
    let mut grounds = BTreeSet::new();
    for scheme in ["light", "dark"] {
        browser.scheme(scheme);
        for (width, height) in [(1280, 900), (390, 844), (320, 600)] {
            browser.size(width, height);
            let wide = "document.documentElement.scrollWidth <= window.innerWidth && window.innerWidth";
            assert_eq!(browser.eval(wide), width, "{scheme}: wider than {width} pixels");
            flawless(browser, &format!("{scheme}, {width} pixels"));
        }
        grounds.insert(browser.eval("getComputedStyle(document.body).backgroundColor").to_string());
    }
    assert_eq!(grounds.len(), 2, "{grounds:?}");
    browser.size(1280, 900);
}

pub fn has_large_banner(browser: &mut Browser) -> bool {
    browser.eval("document.querySelector('#verdict-box').offsetHeight > 40") == true
}

pub fn flawless(browser: &mut Browser, when: &str) {
    assert_eq!(browser.eval(FLAWS), json!([]), "{when}");
}

/// The Tab key reaches all elements in document order, starting with the skip link, and the focus is visible.
fn keyboard(browser: &mut Browser) {
    let expected = browser.eval(&format!("{REACHABLE}.length")).as_u64().unwrap();
    assert!(expected > 15, "{expected}");
    for place in 0..expected {
        browser.press("Tab");
        let focus = browser.eval(&format!("{REACHABLE}.indexOf(document.activeElement)"));
        assert_eq!(focus, place, "{}", browser.eval("document.activeElement.outerHTML.slice(0, 200)"));
        let outline = browser.eval("getComputedStyle(document.activeElement).outlineStyle");
        assert_eq!(outline, "solid", "place {place}");
    }
}

/// Injects a fault into another node with a button; the timeline shows the fault and the recovery.
fn breaks(browser: &mut Browser, target: usize) {
    browser.eval(&format!("document.querySelector('#target').value = 'node{target}'"));
    browser.eval("[...document.querySelectorAll('#faults button')].find((b) => b.textContent === 'Panic the store').click()");
    let done = format!(
        "document.querySelector('#result').textContent === '✓ Panic the store on node{target}: done.'"
    );
    browser.wait("the node takes the fault", &done, "document.querySelector('#result').textContent");
    for what in ["fault_injected", "panicked", "restarted"] {
        wait_event(browser, what, target, "store");
    }
    let told = format!("document.querySelector('#news').textContent.includes('node{target}, store')");
    browser.wait("a screen reader is told", &told, "document.querySelector('#news').textContent");
    wait_health(browser, target, "healthy");
}

/// If its node is unreachable, the page says so, keeps the last data, and reconnects.
fn comes_back(browser: &mut Browser, cluster: &mut Cluster, own: usize) {
    cluster.kill9(own);
    let away =
        "!document.querySelector('#away').hidden && document.querySelector('#link').dataset.state === 'lost'";
    browser.wait("the page says that its node is away", away, TEXT);
    assert_eq!(browser.eval("document.querySelectorAll('.node-card').length"), NODES);
    flawless(browser, "without its node");
    cluster.restart(own);
    let back =
        "document.querySelector('#away').hidden && document.querySelector('#link').dataset.state === 'live'";
    browser.wait("the page is live again", back, TEXT);
}

/// Creates the screenshots of README.md from a cluster under load: `make screenshots`.
#[test]
#[ignore = "writes files; make screenshots"]
fn screenshots() {
    // Colored edges of letters look wrong when an image is scaled, and compress badly.
    let Some(mut browser) = browser::start("screenshots", &["--disable-lcd-text"]) else { return };
    let images = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/images");
    std::fs::create_dir_all(&images).unwrap();
    let save = |name: &str, png: Vec<u8>| {
        assert!(png.len() < 200_000, "{name}: {} bytes", png.len());
        std::fs::write(images.join(name), png).unwrap();
    };
    let binary = std::env::var_os("SCREENSHOT_BINARY").map(Into::into);
    let mut cluster = Cluster::start_plan(&Plan { binary, ..Plan::nodes(NODES) });
    store_examples(&cluster);
    // The clients stop when this is dropped, also after a panic.
    let running = Arc::new(());
    for port in cluster.ports() {
        let running = Arc::downgrade(&running);
        thread::spawn(move || load(port, &running));
    }
    let leader = cluster.leader();
    browser.scheme("light");
    browser.size(1280, 800);
    open(&mut browser, &cluster, (leader + 1) % NODES);
    browser.eval("document.querySelector('#range').value = '1m'");
    show_a_key(&mut browser);
    save("dashboard-keys.png", browser.screenshot(1280, 800));
    show_its_history(&mut browser);
    save("dashboard-history.png", browser.screenshot(1280, 800));
    wait_figures(&cluster, (leader + 1) % NODES, 70);
    browser.eval("location.hash = 'usage'");
    browser.wait_text("#usage-map", "users/");
    save("dashboard-usage.png", browser.screenshot(1280, 800));
    browser.eval("location.hash = 'cluster'");
    // Text makes an image large.
    browser.eval(&format!("document.querySelector('#filter-node').value = 'node{leader}'"));
    browser.wait(
        "only its events are shown",
        "document.querySelectorAll('#events [data-what=started]').length === 1",
        TEXT,
    );
    browser.size(1280, 856);
    save("dashboard-healthy.png", browser.screenshot(1280, 856));
    browser.scheme("dark");
    save("dashboard-dark.png", browser.screenshot(1280, 856));
    browser.scheme("light");
    browser.eval("document.querySelector('#filter-node').value = ''");
    cluster.kill9(leader);
    cluster.pause((leader + 2) % NODES);
    wait_health(&mut browser, leader, "down");
    wait_health(&mut browser, (leader + 2) % NODES, "down");
    let leads = "document.querySelectorAll('#picture .node[data-role=leader]').length === 1";
    browser.wait("the others elect", leads, TEXT);
    wait_figures(&cluster, (leader + 1) % NODES, 95);
    save("dashboard-degraded.png", browser.screenshot(1280, 480));
    browser.size(390, 844);
    browser.wait("the charts fit", "document.querySelector('#rate').viewBox.baseVal.width < 390", TEXT);
    save("dashboard-phone.png", browser.screenshot(390, 844));
    cluster.resume((leader + 2) % NODES);
}

fn store_examples(cluster: &Cluster) {
    let config = json!({"currency": "EUR", "enabled": true, "providers": ["card", "invoice"],
        "retry": {"attempts": 3, "backoff_ms": 250}, "timeout_ms": 1500});
    let (latest, path) = (config.to_string(), "config/checkout/payments");
    let earlier = latest.replace("1500", "15000");
    for version in [earlier.replace(",\"invoice\"", ""), earlier, latest] {
        cluster.must_put(0, path, &version);
    }
    let folders = [("orders", 900, 400), ("sessions", 700, 120), ("images", 12, 18_000), ("jobs", 60, 500)];
    for (folder, keys, bytes) in folders {
        let pairs: Vec<_> = (0..keys).map(|i| (format!("{folder}/{i}"), json!("x".repeat(bytes)))).collect();
        for batch in pairs.chunks(100) {
            let body = Value::Object(batch.iter().cloned().collect()).to_string();
            assert_eq!(cluster.ask(0, &Request::post("/key", body)).status, 200);
        }
    }
    let others = [
        "config/checkout/shipping",
        "config/checkout/tax",
        "config/log-level",
        "config/search/index",
        "flags/new-cart",
        "services/api/1",
        "version",
    ];
    for key in others {
        cluster.must_put(0, key, "1");
    }
}

fn show_a_key(browser: &mut Browser) {
    browser.activate("#keys-tab");
    for path in ["config/", "config/checkout/", "config/checkout/payments"] {
        browser.activate(&format!("#tree [title='{path}']"));
    }
    browser.wait_text("#key-value", "currency");
}

fn show_its_history(browser: &mut Browser) {
    browser.activate("#key-history");
    browser.wait_text("#history-rows ins", "1500");
    browser.activate("#history-rows li:nth-child(2) summary");
    browser.wait_text("#history-rows li:nth-child(2) .diff", "invoice");
    browser.eval("document.activeElement.blur()");
}

/// Waits until the node has metrics for this many seconds.
fn wait_figures(cluster: &Cluster, i: usize, seconds: usize) {
    eventually("the charts have something to show", Duration::from_secs(600), || {
        let observed: Value = cluster.ask(i, &Request::get("/v1/observation")).json();
        let known = observed["figures"].as_array().map_or(0, Vec::len);
        if known >= seconds {
            Ok(())
        } else {
            Err(format!("{known} of {seconds} seconds"))
        }
    });
}

/// One client of one node. It pauses after each request so that this machine is not the bottleneck.
fn load(port: u16, running: &Weak<()>) {
    let mut client = Client::new(port);
    let mut step: u64 = u64::from(port);
    while running.strong_count() > 0 {
        step += 1;
        let key = format!("/v1/kv/users/{}", step * 7919 % 4000);
        let request = match step % 3 {
            0 => Request::get(key),
            _ => Request::put(key, "a value of some forty bytes, as users have"),
        };
        // Requests may fail while nodes are killed.
        let _ = client.send(&request.limit(Duration::from_secs(2)));
        thread::sleep(Duration::from_millis(12 + (step / 40) % 5 * 5));
    }
}
