//! `holm lock`: exit codes, signals, and mutual exclusion under faults.

use crate::support::{
    PROGRAM, Process, RUNTIME, Run, TestCluster, free_address, holm, poll, request,
};
use holm::topology::Topology;
use holm_cli::cluster::{Proxy, ProxyMode};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Prints the token from a child that ignores SIGTERM and keeps standard output open.
const IGNORES_SIGTERM: &str = "trap '' TERM; (echo $HOLM_LOCK_TOKEN; sleep 60; echo survived) &";

fn lock(cluster: &TestCluster, flags: &str, script: &str) -> Command {
    let mut command = cluster.holm(1, &format!("lock {flags}"));
    command.args(["--", "sh", "-c", script]);
    command
}

fn signal(process: &Process, signal: Signal) {
    kill_process(Pid::from_child(&process.0), signal).unwrap();
}

/// Releases the lock `a` as an operator does, with the token from the listing.
fn break_lock(cluster: &TestCluster) {
    let locks: serde_json::Value = cluster.holm(1, "locks -o json").ok().parse().unwrap();
    cluster.json(1, &request(&format!("DELETE /v1/claims/a?token={}", locks[0]["token"])));
}

#[test]
fn lock_broken_before_command_ends_is_lost() {
    let cluster = TestCluster::start(1, "");
    let mut command = lock(&cluster, "a --ttl 1h", "echo; cat");
    let mut holder = command.stdin(Stdio::piped()).stderr(Stdio::null()).background();
    holder.lines().next().unwrap();

    break_lock(&cluster);
    drop(holder.0.stdin.take());
    assert_eq!(holder.wait_for_exit(), Some(123));
}

#[test]
fn holder_of_lost_lock_writes_nothing() {
    let cluster = TestCluster::start(1, "");
    let script = r#"
        "$0" kv put k first --idempotency-key once
        cat
        export HOLM_ENDPOINT=$(echo "$HOLM_ENDPOINT" | sed s/127.0.0.1/localhost/)
        for write in 'put k late' 'renew k --ttl 1s' 'delete k' 'delete --all'; do
            "$0" kv $write 2>&1
        done
        for write in 'kv put k late --of far' 'counter add n' 'counter delete n'; do
            "$0" $write 2>&1
        done
        echo '{"delete": ["k"]}' | "$0" kv apply - 2>&1
        echo '{"key": "k", "text": "late"}' | "$0" kv import 2>&1
        echo '{"key": "new", "text": "late"}' | "$0" kv import --keep-existing 2>&1
    "#;
    let mut command = lock(&cluster, "a --ttl 1h", script);
    let mut holder = command.arg(PROGRAM).stdin(Stdio::piped()).stderr(Stdio::null()).background();
    let mut lines = holder.lines();
    let revision = lines.next().unwrap();

    break_lock(&cluster);
    drop(holder.0.stdin.take());
    let output = lines.collect::<Vec<_>>().join("\n");
    assert_eq!(output.matches("the lock `a` is lost").count(), 10, "{output}");
    assert_eq!(cluster.holm(1, "kv get k").ok(), "first");

    // A retry is recognized under the next holder's token.
    let mut retry = lock(&cluster, "a", r#""$0" kv put k first --idempotency-key once"#);
    assert_eq!(retry.arg(PROGRAM).ok().trim(), revision);
}

#[test]
fn lock_forwards_signals_and_exit_codes() {
    let cluster = TestCluster::start(1, "");
    // Each command also shows that the previous one has released the lock.
    let flags = "a/b --ttl 1h --wait 0 --idempotency-key shared";
    lock(&cluster, flags, "echo $HOLM_LOCK_NAME >&2; exit 7").fails(7, "a/b");
    lock(&cluster, flags, "kill -9 $$").fails(137, "");
    for (program, code) in [("./missing", 127), ("./topology.toml", 126)] {
        cluster
            .holm(1, &format!("lock {flags}"))
            .args([program, "--help"])
            .fails(code, "can't run");
    }
    let script = format!("trap 'exit 9' TERM; ({IGNORES_SIGTERM} wait) & wait");
    let mut holder = lock(&cluster, flags, &script).background();
    let mut lines = holder.lines();
    cluster.json(1, &request(&format!("PUT /v1/kv/k?claim=a/b&token={}", lines.next().unwrap())));
    lock(&cluster, flags, "true").fails(124, "is held by 127.0.0.1 for ");
    assert!(cluster.holm(1, "locks a/").ok().contains("a/b"));
    signal(&holder, Signal::TERM);
    assert_eq!((holder.wait_for_exit(), lines.next()), (Some(9), None));
}

#[test]
fn lock_watchdog_ends_command_of_killed_or_stopped_holder() {
    let cluster = TestCluster::start(1, "");
    for (flags, fault, code) in
        [("a --ttl 1h", Signal::KILL, None), ("b --ttl 8s", Signal::STOP, Some(123))]
    {
        // The FIFO reaches its end once no process of the command is left.
        let script = format!("rm -f fifo; mkfifo fifo; echo; exec >fifo; {IGNORES_SIGTERM} wait");
        let mut holder = lock(&cluster, flags, &script).background();
        holder.lines().next().unwrap();
        let mut reader = Command::new("cat").arg(cluster.path("fifo")).background();
        let mut lines = reader.lines();
        lines.next().unwrap();
        if fault == Signal::STOP {
            // Only a renewal raises the remaining time.
            let left = || cluster.json(1, &request("GET /v1/claims/b"))["left_ms"].as_u64();
            let mut last = left();
            poll(|| std::mem::replace(&mut last, left()) < last, |has_risen| *has_risen);
        }
        signal(&holder, fault);
        assert_eq!(lines.next(), None);
        signal(&holder, Signal::CONT);
        assert_eq!(holder.wait_for_exit(), code);
    }
}

#[test]
fn lock_goes_to_waiters_in_order_across_members() {
    let cluster = TestCluster::start(3, "");
    cluster.json(1, &request("PUT /v1/claims/a?time_ms=3600000"));
    let start = |id| {
        let mut command = cluster.holm(id, "lock a");
        command.args(["--", "sh", "-c", &format!("echo {id} >> order")]);
        let waiter = command.stderr(Stdio::null()).background();
        let places = || cluster.holm(id, "locks a/.holm-waiter/").ok().matches("waiter").count();
        poll(places, |count| *count as u64 == id);
        waiter
    };
    let waiters = [1, 2, 3].map(start);
    assert!(!cluster.holm(1, "locks").ok().contains("waiter"));

    break_lock(&cluster);
    lock(&cluster, "a", "echo late >> order").ok();
    assert_eq!(waiters.map(|mut waiter| waiter.wait_for_exit()), [Some(0); 3]);
    assert_eq!(cluster.read("order"), "1\n2\n3\nlate\n");

    // The places of killed waiters delay only the next holder.
    for name in ["dead1", "dead2", "dead3"] {
        let path = format!("/v1/claims/a%2F.holm-waiter%2F{name}?time_ms=3600000");
        cluster.json(1, &request(&format!("PUT {path}")));
    }
    lock(&cluster, "a --wait 0", "true").ok();
    assert!(!cluster.holm(1, "locks a/.holm-waiter/").ok().contains("dead"));
}

#[test]
fn lock_goes_to_live_waiter_whose_place_was_dropped() {
    let cluster = TestCluster::start(1, "");
    let places = || cluster.holm(1, "locks a/.holm-waiter/").ok().matches("waiter").count();
    cluster.json(1, &request("PUT /v1/claims/a?time_ms=3600000"));
    let mut waiter = cluster.holm(1, "lock a --ttl 1h -- true").stderr(Stdio::null()).background();
    poll(places, |count| *count == 1);

    // The waiter misses its turn while it is paused.
    let pid = Pid::from_child(&waiter.0);
    kill_process(pid, Signal::STOP).unwrap();
    break_lock(&cluster);
    lock(&cluster, "a", "true").ok();
    assert_eq!(places(), 0);

    kill_process(pid, Signal::CONT).unwrap();
    assert_eq!(waiter.wait_for_exit(), Some(0));
}

#[test]
fn lock_waiter_outlasts_outage_and_respects_nohup() {
    let mut cluster = TestCluster::start(1, "");
    cluster.json(1, &request("PUT /v1/claims/a?time_ms=3600000"));
    let mut nohup = Command::new("nohup");
    nohup.arg(PROGRAM).args(["lock", "a", "--wait=1h", "--timeout=200ms"]);
    nohup.args(["--endpoint", &cluster.endpoint(1).to_string(), "true"]);
    let mut waiter = nohup.stderr(Stdio::piped()).background();
    let mut messages = BufReader::new(waiter.0.stderr.take().unwrap()).lines();
    let mut expect = |text| assert!(messages.any(|line| line.unwrap().contains(text)), "{text}");

    expect("waiting for the lock `a`");
    signal(&waiter, Signal::HUP);
    cluster.kill(1);
    expect("waiting for the cluster");

    signal(&waiter, Signal::TERM);
    assert_eq!(waiter.wait_for_signal(), Some(Signal::TERM));
}

#[cfg(target_os = "linux")]
#[test]
fn lock_covers_orphans_in_other_sessions() {
    let cluster = TestCluster::start(1, "");
    // A second SIGTERM would end the shutdown before its output.
    let daemon = r#"trap "sleep 0.2 && echo flushed; exit" TERM; (echo; exec sleep 60) & wait"#;
    let script = format!("(setsid sh -c '{daemon}; echo survived' &); sleep 60");
    for (stop, output) in [(Signal::TERM, "flushed"), (Signal::KILL, "")] {
        let mut holder = lock(&cluster, "a --ttl 1h --wait 0", &script).background();
        let mut lines = holder.lines();
        lines.next().unwrap();

        signal(&holder, stop);
        assert_eq!(holder.wait_for_signal(), Some(stop));
        assert_eq!(lines.collect::<String>(), output);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn lock_at_terminal_follows_job_control() {
    use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

    let cluster = TestCluster::start(1, "");
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let keyboard = openpt(flags).unwrap();
    unlockpt(&keyboard).unwrap();
    let terminal = || ioctl_tiocgptpeer(&keyboard, flags).unwrap();

    let script = r#""$0" lock a --ttl 1h --endpoint $1 cat /dev/tty; echo stopped; fg >&2"#;
    let mut shell = Command::new("setsid");
    shell.args(["--ctty", "sh", "-mc", script]).arg(PROGRAM);
    shell.arg(cluster.endpoint(1).to_string()).stdin(terminal()).stderr(terminal());
    let mut shell = shell.background();
    let mut lines = shell.lines();

    let ctrl_z = "\x1a";
    let ctrl_d = "\x04";
    for (keys, output) in
        [("a\n", Some("a")), (ctrl_z, Some("stopped")), ("b\n", Some("b")), (ctrl_d, None)]
    {
        rustix::io::write(&keyboard, keys.as_bytes()).unwrap();
        assert_eq!(lines.next().as_deref(), output);
    }
    assert_eq!(shell.wait_for_exit(), Some(0));
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn lock_contenders_never_overlap_under_faults() {
    // Member 3 only dials, and all connections between members pass through the proxies.
    let listens = [free_address(), free_address()];
    let proxies =
        listens.clone().map(|to| RUNTIME.block_on(Proxy::start(to, ProxyMode::Open)).unwrap());
    let addresses = proxies.each_ref().map(Proxy::address);
    let mut topology = Topology::from_sites(&[("a", &addresses), ("b", &[])]);
    topology.links.clear();
    let cluster = TestCluster::with_topology(topology, "");
    (1..).zip(listens).for_each(|(id, listen)| cluster.set(id, "listen", listen));
    let mut cluster = cluster.bootstrap();
    // Each contender reaches the members through its own proxies.
    let links = [0, 1, 2, 3].map(|contender| {
        let targets = [0, 1, 2].map(|n| cluster.endpoint((contender + n) % 3 + 1).to_string());
        targets.map(|to| RUNTIME.block_on(Proxy::start(to, ProxyMode::Open)).unwrap())
    });
    let history = cluster.path("history");
    let start = |id: usize| {
        let endpoints = links[id].each_ref().map(Proxy::address).join(",");
        let work = format!("while echo $HOLM_LOCK_TOKEN {id} >>\"$0\"; do sleep 0.02; done");
        let mut command = holm(&format!("lock job --ttl 3s --endpoint {endpoints} -- sh -c"));
        command.arg(format!("trap '' TERM; {work} & wait")).arg(&history).background()
    };
    let mut contenders = [0, 1, 2, 3].map(start);
    // Restarts the contenders that have exited. Returns the number of records and the last record.
    let mut observe = || {
        for (id, contender) in contenders.iter_mut().enumerate() {
            if contender.0.try_wait().unwrap().is_some() {
                *contender = start(id);
            }
        }
        let text = std::fs::read_to_string(&history).unwrap_or_default();
        let records =
            text.split_inclusive('\n').filter_map(|it| it.strip_suffix('\n')?.split_once(' '));
        let records: Vec<(u64, usize)> =
            records.map(|(token, id)| (token.parse().unwrap(), id.parse().unwrap())).collect();
        assert!(records.is_sorted_by(|a, b| a == b || a.0 < b.0), "an overlap: {records:?}");
        (records.len(), records.last().copied().unwrap_or_default())
    };
    let (_, (mut token, mut holder)) = poll(&mut observe, |(count, _)| *count > 0);
    for round in 0..2 {
        let leader = cluster.leader();
        cluster.kill(leader);
        cluster.add(leader % 3 + 1, 1);
        cluster.restart(leader);
        // The first partition isolates the holder, and the second also each member.
        let cut = &links[holder];
        cut.iter().for_each(|link| link.set_mode(ProxyMode::Silent));
        if round == 1 {
            proxies.iter().for_each(|link| link.set_mode(ProxyMode::Shut));
            cluster.wait_for_status(leader % 3 + 1, |status| status.leader.is_none());
            proxies.iter().for_each(|link| link.set_mode(ProxyMode::Open));
        }
        let (count, _) = poll(&mut observe, |(_, last)| last.0 > token);
        cut.iter().for_each(|link| link.set_mode(ProxyMode::Open));
        (_, (token, holder)) = poll(&mut observe, |(later, _)| *later > count + 10);
    }
}
