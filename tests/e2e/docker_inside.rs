//! The environment inside a Docker container, and the files that the node puts there.

use isopod_tests::dockerd::Dockerd;
use isopod_tests::{Cluster, eventually};

use crate::docker::{SERVE, cluster, run_script};

/// The log of a pod, once it ends with `last`.
#[track_caller]
fn await_log(cluster: &Cluster, name: &str, last: &str) -> String {
    eventually("all is said", || {
        let log = cluster.kubectl(&["logs", name]);
        if log.stdout.ends_with(last) { Ok(log.stdout) } else { Err(format!("{}{}", log.stdout, log.stderr)) }
    })
}

#[test]
#[ignore = "needs root"]
fn a_docker_container_without_rights_knows_its_names_and_listens_at_port_80() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    // `httpd` goes into the background once it listens.
    let script = "exec 2>&1; httpd -p 127.0.0.1:80 && echo listens; cat /proc/sys/net/ipv4/ping_group_range; \
                  hostname; echo $HOSTNAME; cat /etc/hosts /etc/resolv.conf; echo ends; exec sleep 7777";
    let rights = "    securityContext: {runAsUser: 1000, capabilities: {drop: [ALL]}}";
    let names = "
  hostname: h
  subdomain: sub
  setHostnameAsFQDN: true
  hostAliases: [{ip: 127.0.0.9, hostnames: [a, b]}]
  dnsConfig:
    nameservers: [127.0.0.53, 127.0.0.8]
    searches: [cluster.local, shop.test]
    options: [{name: edns0, value: ''}]";
    run_script(&cluster, "plain", script, rights, names);
    cluster.await_ready("plain");
    let (address, full) = (cluster.field("pod/plain", "{.status.podIP}"), "h.sub.default.svc.cluster.local");
    let want = format!(
        "listens
0\t2147483647
{full}
{full}
# Kubernetes-managed hosts file.
127.0.0.1\tlocalhost
::1\tlocalhost ip6-localhost ip6-loopback
{address}\t{full}\th
127.0.0.9\ta\tb
nameserver 127.0.0.53
nameserver 127.0.0.8
search default.svc.cluster.local svc.cluster.local cluster.local shop.test
options ndots:5 edns0
ends
"
    );
    assert_eq!(await_log(&cluster, "plain", "ends\n"), want);
}

#[test]
#[ignore = "needs root"]
fn a_long_line_of_a_terminal_is_logged_as_it_was_written() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let script = "dd if=/dev/zero bs=1000 count=40 2> /dev/null | tr '\\0' a; echo ends; exec sleep 7777";
    run_script(&cluster, "long", script, "    tty: true", "");
    assert_eq!(await_log(&cluster, "long", "ends\r\n"), format!("{}ends\r\n", "a".repeat(40_000)));
}

#[test]
#[ignore = "needs root"]
fn a_line_of_a_terminal_that_never_ends_is_not_held_back() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let script = "dd if=/dev/zero bs=1000 count=200 2> /dev/null | tr '\\0' a; exec sleep 7777";
    run_script(&cluster, "endless", script, "    tty: true", "");
    await_log(&cluster, "endless", "aaaa");
}

#[test]
#[ignore = "needs root"]
fn a_long_line_just_before_the_end_is_logged_whole() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    let script = "dd if=/dev/zero bs=1000 count=4000 2> /dev/null | tr '\\0' a > /tmp/line; \
        echo ends >> /tmp/line; echo begins; until [ -e /tmp/go ]; do sleep 1; done; exec cat /tmp/line";
    run_script(&cluster, "result", script, "", "  restartPolicy: Never");
    cluster.await_ready("result");
    await_log(&cluster, "result", "begins\n");
    // The container may end before this command does.
    drop(cluster.kubectl(&["exec", "result", "--", "sh", "-c", ": > /tmp/go"]));
    cluster.await_field("pod/result", "{.status.phase}", "Succeeded");
    let whole = format!("begins\n{}ends\n", "a".repeat(4_000_000));
    eventually("the log is whole", || {
        let log = cluster.kubectl(&["logs", "result"]).stdout;
        if log == whole { Ok(()) } else { Err(format!("{} of {} bytes", log.len(), whole.len())) }
    });
}

#[test]
#[ignore = "needs root"]
fn the_program_of_a_probe_that_times_out_is_killed() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    // Each run records its process's `/proc` directory.
    let probe = "    readinessProbe:
      exec: {command: [sh, -c, 'cd -P /proc/self; echo $PWD >> /tmp/probes; exec sleep 7777']}
      periodSeconds: 1";
    run_script(&cluster, "slow", SERVE, probe, "");
    let one_is_gone = "for one in $(cat /tmp/probes); do [ -e $one ] || exit 0; done; exit 1";
    eventually("a probe has ended", || {
        let looked = cluster.kubectl(&["exec", "slow", "--", "sh", "-c", one_is_gone]);
        if looked.success { Ok(()) } else { Err(looked.stderr) }
    });
    assert_eq!(cluster.field("pod/slow", "{.status.containerStatuses[0].restartCount}"), "0");
}
