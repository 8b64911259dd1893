//! The recipes of the manual work as they are printed, with real git and nginx.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::external::nginx::Nginx;
use crate::support::commands::{output_of, variables, Running};
use crate::support::page::{as_page, command_in, walk};
use crate::support::{can_run, eventually, http, ports, Cluster, Request};

const PAGE: &str = include_str!("../../../docs/develop/recipes.md");
const LIMIT: Duration = Duration::from_secs(60);

/// Returns the script of a recipe, and the command that uses it.
fn recipe(title: &str) -> [&'static str; 2] {
    let (_, rest) = PAGE.split_once(&format!("## {title}")).expect(title);
    let mut blocks = rest.split("```sh\n").skip(1).map(|block| block.split_once("```").unwrap().0);
    [(); 2].map(|()| blocks.next().unwrap())
}

fn save(path: &Path, script: &str) {
    // Another test may fork while this process has the file open for writing, and then the file could not be run.
    let written = Command::new("sh").args(["-c", r#"printf %s "$1" > "$0""#]).arg(path).arg(script).status();
    assert!(written.unwrap().success());
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

/// The command finds programs in `dir` first.
fn shell(cluster: &Cluster, dir: &Path, line: &str) -> Command {
    let mut command = command_in(dir, "sh");
    command.args(["-c", &format!("PATH=$PWD:$PATH; exec {line}")]).envs(variables(cluster));
    command
}

#[test]
fn settings_are_deployed_from_git() {
    if can_run(&["git"]) {
        let identity =
            "git config --global user.name test && git config --global user.email test@example.org";
        walk(&mut Cluster::start(1), &(as_page(identity) + PAGE));
    }
}

#[test]
fn nginx_forwards_to_a_service_for_as_long_as_it_is_healthy() {
    if !can_run(&["curl", "jq"]) {
        return;
    }
    let cluster = Cluster::start(1);
    let service =
        "server { listen 127.0.0.1:8080; if (-f DIR/sick) { return 500; } location / { return 200 shop; } }";
    let Some(service) = Nginx::start(&service.replace("DIR", &cluster.dir().to_string_lossy())) else {
        return;
    };
    let address = format!("127.0.0.1:{}", service.port);

    let (dir, port) = (cluster.dir(), ports::free());
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|of| format!("{of}_temp_path {of};"))
        .concat();
    let server = format!("server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://shop; }} }}");
    let setup = format!(
        "daemon off; pid pid; events {{}} http {{ access_log off; {paths} include shop.conf; {server} }}"
    );
    fs::write(dir.join("nginx.conf"), setup).unwrap();
    fs::write(dir.join("shop.conf"), "upstream shop { server 127.0.0.1:1 down; }").unwrap();
    save(
        &dir.join("nginx"),
        "#!/bin/sh\nPATH=${PATH#*:}:/usr/sbin exec nginx -e stderr -p \"$PWD\" -c nginx.conf \"$@\"\n",
    );
    let proxy = Terminated(Running::start(shell(&cluster, &dir, "nginx")));
    let wait_for = |status| {
        eventually(&format!("nginx responds with {status}"), LIMIT, || {
            let response = http::send(port, &Request::get("/")).map_err(|failure| failure.to_string())?;
            (response.status == status).then_some(()).ok_or(response.text())
        });
    };
    wait_for(502);

    let ([render, watch], [register, run]) = (recipe("Render a file"), recipe("Register a service"));
    save(&dir.join("render"), render);
    save(&dir.join("register"), register);
    cluster.must_put(0, "services/shop/bad", "1:1; } oops {");
    let _watch = Running::start(shell(&cluster, &dir, watch));
    let mut registration = Running::start(shell(&cluster, &dir, &run.replace("10.0.0.7:80", &address)));
    wait_for(200);
    fs::write(dir.join("sick"), "").unwrap();
    wait_for(502);
    fs::remove_file(dir.join("sick")).unwrap();
    wait_for(200);
    registration.terminate();
    wait_for(502);
    drop(proxy);
}

/// The workers of nginx would outlive a master that is killed.
struct Terminated(Running);

impl Drop for Terminated {
    fn drop(&mut self) {
        self.0.terminate();
    }
}

#[test]
fn a_cron_job_succeeds_once_on_three_hosts() {
    let cluster = Cluster::start(1);
    let (dir, [daily, lock]) = (cluster.dir(), recipe("Run a cron job"));
    save(&dir.join("daily"), daily);
    // The first run fails. The date is fixed, because the test may run at midnight.
    save(&dir.join("report"), "#!/bin/sh\necho run >> runs\n[ \"$(wc -l < runs)\" -gt 1 ]\n");
    save(&dir.join("date"), "#!/bin/sh\necho 2027-01-01\n");
    let run_on_all_hosts = || {
        let hosts = [(); 3].map(|()| Running::start(shell(&cluster, &dir, lock)));
        let failures =
            hosts.into_iter().filter_map(|mut host| (host.exit_code() != Some(0)).then_some(())).count();
        (failures, fs::read_to_string(dir.join("runs")).unwrap().lines().count())
    };
    assert_eq!(run_on_all_hosts(), (1, 2));
    assert_eq!(run_on_all_hosts(), (0, 2));
    output_of(&cluster, "put cron/report 2026-12-31");
    assert_eq!(run_on_all_hosts(), (0, 3));
}
