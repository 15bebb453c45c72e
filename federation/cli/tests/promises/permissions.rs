//! Every row of the manual's table of permissions, by every role, through the command line.

use std::fs;

use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World, free_address};
use crate::promises::harness::process::await_that;
use crate::promises::harness::user::User;
use crate::promises::health::emulated_agent;
use crate::promises::members;

const MANUAL: &str = include_str!("../../../../specs/manual/reference/permissions.md");

/// Each line has methods, their command, and the commands with which an admin prepares each try. The
/// first method is the one that a refusal names. `{}` is the output of the last preparation, `{n}` a new
/// name and `{address}` a free address. `@giga` runs a preparation at the peer.
const COMMANDS: &str = "
api-token.create | token add own
api-token.list | token ls
api-token.revoke | token rm own
audit.list | audit ls
audit.verify | audit verify
authority.status | authority status
backup.open backup.read backup.records | backup {n}
capacity.show | capacity
controller.list controller.status | controller ls
controller.transfer | controller transfer c1
job.submit upload.prepare | job run --upload src --wait job.sh
job.check | job check job.sh
job.list job.count | job ls --all --limit 1 -o json
job.logs | job logs done
job.show | job show done
job.status | job state done
job.wait | job wait done
job.why | job why done
notebook.list | notebook ls
notebook.set | notebook set --idle-limit 2h
files.list | job files ls done
files.snapshot | job cp done:result {n}
files.remove | job files rm done
job.set | job set busy --time-limit 2h
job.restart | job restart busy
job.cancel | job cancel busy
data.set | site residency add {n}
data.remove | site residency rm {n} | site residency add {n}
data.list | data ls
data.prepare data.commit | data push job.sh acme/{n}
data.change | data share acme/{n} beta | data push job.sh acme/{n}
data.delete | data rm acme/{n} | data push job.sh acme/{n}
gpu.list | gpu ls
grant.list | grant ls
health-limits.set | gpu limits --quarantines 5
health-limits.show | gpu limits
site.invite | invite
site.join | join {} | @giga invite
site.accept | site accept giga --country DE
site.join-listed | join --members members.yaml
site.list | site ls
site.probe | site probe giga
usage.report | usage report
usage.statement | usage statement --peer giga --month 2026-12
site.set | site set --spill-after 1s
site.show | site lend ls
signals.set | site costs set --price b200=2
price.set | usage price set 3 --account acme
price.list | usage price ls
credit.enter | usage credit add acme --eur 1 --id {n} --reason outage
credit.list | usage credit ls
weights.set | site weights set --gpu-watts 900
lend.set | site lend set giga --gpus 1
link.set | site link set giga 10Gbit
loan.list | loan ls
loan.recall | loan recall --peer giga
site.pause | site pause giga
site.leave | site leave giga
quota.list | quota ls
quota.set | quota set {n} --class b200 --max 1 --cpus 1
quota.remove | quota rm {n} | quota set {n} --max 1
account.remove | quota rm {n} --purge | quota set {n} --max 1
registry.list | registry ls
registry.login | registry login {n}.example --password-stdin
registry.logout | registry logout {n}.example | registry login {n}.example --account acme --password-stdin
endpoint-key.add | endpoint key add chat
endpoint-key.list | endpoint key ls
endpoint-key.remove | endpoint key rm {n} | endpoint key add chat --account acme --name {n}
secret.list | secret ls
exposed.list | endpoint ls
secret.set | secret set {n}
secret.remove | secret rm {n} | secret set {n} --account acme
reservation.end | reservation rm {n} | reservation add {n} --account acme --node b1 --start {count}h --duration 1m
reservation.make | reservation add {n} --account acme --node b1 --start {count}h --duration 1m
reservation.list | reservation ls
sso.set | sso map {n} --role viewer
sso.show | sso show
store.list | store ls
endpoint.list | store s3 ls
endpoint.add | store s3 add {n} --url http://{address} --country DE --bucket {n}
endpoint.remove | store s3 rm {n} | store s3 add {n} --url http://{address} --country DE --bucket {n}
recovered.list | store recovered ls
store.enrol | store add --dir {n} --name {n}
store.remove | store rm {n} --force | store add --dir {n} --name {n}
upgrade.finalize | upgrade finalize
upgrade.status | upgrade status
user.add | user add {n} --role viewer
user.list | user ls
user.set | user set {n} --unix-name J_Doe | user add {n} --role viewer
user.token | user token viewer
user.remove | user rm {n} | user add {n} --role viewer
user.whoami stale.read | user whoami --stale
nodes.enroll | node add {n}-[1-2]
token.list | node token ls
token.remove | node token rm {} | node add {n}-[1-2] | node token ls -o name
node.enroll | node add {n}
node.list | node ls
node.check-network | node check-network b1 h1
burn-in.start | node burn-in start h1
gpu.withhold | gpu quarantine b1 0
node.drain | node drain b1
node.reboot | node drain {node} --reboot
node.rename | node rename {node} {n} | node drain {node}
node.clear-failures | node clear-failures b1
node.fence | node fence {node} --is-off
node.remove | node rm {node}
controller.remove | controller rm {} | controller add --dir {n} --listen {address}
controller.add | controller add --dir {n} --listen {address}
";
/// No subcommand has one of these as its purpose, or it would disconnect the other rows' users.
/// The controller's tests call them.
const WITHOUT_COMMAND: [&str; 26] = [
    "storage.list",
    "exposed.announce",
    "exposed.show",
    "job.serve",
    "event.list",
    "exposed.sign-in",
    "exposed.sign-out",
    "exposed.visitors",
    "gateway.call",
    "history.show",
    "job.history",
    "job.overview",
    "node.show",
    "notify.budgets",
    "notify.events",
    "notify.jobs",
    "authority.prepare",
    "authority.rotate",
    "revocation.status",
    "script.change",
    "script.list",
    "script.site",
    "site.overview",
    "sso.sign-in",
    "sso.sign-out",
    "upgrade.rehearse",
];

/// These also depend on the job's submitter. The suite `sessions` tries them with each role.
const OF_SESSIONS: [&str; 2] = ["job.exec", "job.port-forward"];

/// Their commands need an S3 server. The suite `buckets` runs them as submitters.
const OF_BUCKETS: [&str; 3] = ["files.export", "import.show", "import.start"];

/// It also depends on the notebook's user. The suite `notebooks` runs its command.
const OF_NOTEBOOKS: &str = "notebook.remove";

/// It depends on the job's submitter. The suite `browser` runs its command.
const OF_SHARES: &str = "exposed.share";

/// Its command succeeds only at a restored site, where the suite `usage` runs it.
const AFTER_RESTORE: &str = "recovered.remove";

/// Which of the table's columns allow the method.
fn allowed(method: &str) -> Vec<bool> {
    let row = MANUAL.lines().find(|line| line.starts_with(&format!("| `{method}` "))).unwrap();
    row.trim_end_matches(" |").split(" | ").skip(1).map(|cell| cell != "-").collect()
}

struct Trial<'a, 'w> {
    site: &'a Site<'w>,
    peer: &'a Site<'w>,
    count: usize,
}

impl Trial<'_, '_> {
    /// Runs the preparations, and returns the command without placeholders.
    fn prepare(&mut self, cells: &str) -> String {
        self.count += 1;
        let node = format!("silent-{}", self.count);
        if cells.contains("{node}") {
            self.add_silent_node(&node);
        }
        let cells = cells
            .replace("{n}", "name-{count}")
            .replace("{count}", &self.count.to_string())
            .replace("{node}", &node)
            .replace("{address}", &free_address());
        let mut cells = cells.split(" | ");
        let command = cells.next().unwrap();
        let mut output = String::new();
        for line in cells {
            let site = if line.starts_with("@giga") { self.peer } else { self.site };
            output = User::admin(site)
                .run_with_input(line.trim_start_matches("@giga"), "password")
                .success();
        }
        command.replace("{}", output.lines().next().unwrap_or_default())
    }

    fn add_silent_node(&self, name: &str) {
        let token = self.site.world.file(&self.site.run_with_retries(&["node", "enroll", name]));
        let mut agent = self.site.agent_of(name);
        agent.start_with(&["--token-file", &token, "--reboot-command=true"]);
        await_node(self.site, name, "ready");
        agent.kill();
        await_node(self.site, name, "suspected");
    }
}

fn await_node(site: &Site<'_>, name: &str, state: &str) {
    await_that(&format!("{name} is {state}"), PATIENCE, || {
        site.list(&["node", "ls"]).iter().any(|it| it["node"] == name && it["state"] == state)
    });
}

#[test]
fn every_method_of_the_manual_has_a_command() {
    let listed = COMMANDS.lines().filter_map(|line| line.split_once(" | "));
    let mut listed: Vec<&str> =
        listed.flat_map(|it| it.0.split(' ')).chain(WITHOUT_COMMAND).chain(OF_SESSIONS).collect();
    listed.extend(OF_BUCKETS);
    listed.push(AFTER_RESTORE);
    listed.push(OF_SHARES);
    listed.push(OF_NOTEBOOKS);
    listed.sort_unstable();
    let rows = MANUAL.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    assert_eq!(listed, rows.collect::<Vec<_>>());
}

#[test]
fn allowed_roles_succeed_and_others_are_refused_the_method_of_their_command() {
    let world = World::new();
    let terms = &["--suspect-node-after=3s"];
    let site = world.site(SitePlan { has_store: true, terms, ..SitePlan::small("berlin") });
    let peer = world.site(SitePlan { nodes: 0, ..SitePlan::small("giga") });
    let users = [
        User::add(&site, "viewer", &["--role=viewer", "--account=acme"]),
        User::add(&site, "auditor", &["--role=viewer"]),
        User::add(&site, "submitter", &["--role=submitter", "--account=acme"]),
        User::add(&site, "operator", &["--role=operator", "--account=acme"]),
        User::add(&site, "owner", &["--role=admin", "--account=acme"]),
        User::add(&site, "gateway", &["--role=gateway"]),
    ];
    fs::create_dir(world.path("src")).unwrap();
    fs::write(world.path("src/input"), "text").unwrap();
    fs::write(world.path("job.sh"), "#!/bin/sh\necho text >result\nsleep ${PAUSE:-0}\n").unwrap();
    fs::write(world.path("members.yaml"), members::text_of(&[&site])).unwrap();
    users[2].run_line("job run --name done --outputs result --wait job.sh").success();
    users[2].run_line("job run --name busy --env PAUSE=1000 --time 1h job.sh").success();
    let _tested = emulated_agent(&site, "h1", None);
    await_node(&site, "h1", "ready");

    let mut trial = Trial { site: &site, peer: &peer, count: 0 };
    let mut faults = Vec::new();
    for (methods, cells) in COMMANDS.lines().filter_map(|line| line.split_once(" | ")) {
        let method = methods.split(' ').next().unwrap();
        assert!(methods.split(' ').all(|other| allowed(other) == allowed(method)), "{methods}");
        // Refused tries change nothing, so they share the preparation of the first allowed one.
        let mut tries: Vec<(bool, &User<'_>)> = allowed(method).into_iter().zip(&users).collect();
        tries.sort_by_key(|(is_allowed, _)| *is_allowed);
        let mut prepared = None;
        for (is_allowed, user) in tries {
            let line = prepared.take().unwrap_or_else(|| trial.prepare(cells));
            let result = user.run_with_input(&line, "password");
            // `job check` also works without a site, so it only notes the refusal.
            let has_failed = result.code != 0 && result.err.contains("error[forbidden]");
            let is_refused = (has_failed || method == "job.check")
                && result.err.contains(&format!("may not call {method}\n"));
            let is_expected = if is_allowed { result.code == 0 } else { is_refused };
            if !is_expected {
                faults.push(format!("{} runs `{line}`: {result:?}", user.context));
            }
            prepared = (!is_allowed).then_some(line);
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
