//! A hint, followed literally, ends in a healthy cluster with the voters that it had.
//!
//! Each case causes a problem, and then does only what it can quote from the hints of the
//! diagnosis. Cases that need no HTTP server run in virtual time.

mod causes;
mod nodes;
mod servers;

use holm::health::ProblemCode::{self, *};
use holm_runtime::testing::every_problem_code;
use nodes::Action::*;
use nodes::{Action, Nodes};
use servers::Servers;
use std::pin::Pin;

/// A problem that the operator sees, a quotation from its hint, and what that tells them to do.
type Step<A> = (ProblemCode, &'static str, A);
type NodeCause = fn() -> Pin<Box<dyn Future<Output = Nodes>>>;

enum Case {
    Virtual(NodeCause, &'static [Step<&'static [Action]>]),
    Processes(fn(&mut Servers), Step<fn(&mut Servers)>),
}

macro_rules! cause {
    ($name:ident) => {
        || Box::pin(causes::$name())
    };
}

const REPLACE_2: Step<&[Action]> = (EmptyStorage, "run `holm members replace 2`", &[Replace(2)]);
const REPLACE_3: Step<&[Action]> = (EmptyStorage, "run `holm members replace 3`", &[Replace(3)]);
const START_3: Step<&[Action]> = (Unreachable, "start it", &[Start(3)]);
const MOVE_3_ASIDE: &str = "move its data_dir aside, start it, and run `holm members replace 3`";
const FIX_REFUSAL: &str = "if it runs, correct the cause of the refusal";
const SAME_SECRETS: &str = "give all members the same secrets file, and send them SIGHUP";

#[rustfmt::skip]
const CASES: &[Case] = &[
    Case::Virtual(cause!(founder_missing), &[
        (NotFormed, "all members of the topology run with --bootstrap-if-empty", &[Start(3)]),
    ]),
    Case::Virtual(cause!(one_stopped), &[START_3]),
    Case::Virtual(cause!(two_stopped), &[
        (NoQuorum, "start the other members", &[Start(2), Start(3)]),
    ]),
    Case::Virtual(cause!(two_stopped), &[
        (NoQuorum, "if they are permanently lost, see `holm recover --help`", &[Recover(1)]),
        (Unreachable, MOVE_3_ASIDE, &[MoveAside(3), Start(3), Replace(3)]),
        (Unreachable, "move its data_dir aside, start it", &[MoveAside(2), Start(2)]),
        REPLACE_2,
    ]),
    Case::Virtual(cause!(two_disks_lost), &[
        (QuorumLost, "see `holm recover --help`", &[Recover(1)]),
        REPLACE_2,
        REPLACE_3,
    ]),
    Case::Virtual(cause!(site_and_witness_lost), &[
        (QuorumLost, "see `holm recover --help`", &[Recover(1)]),
        REPLACE_3,
        REPLACE_2,
    ]),
    Case::Virtual(cause!(old_data_after_recovery), &[
        (Split, "move those members' data directories aside, and add or replace them",
            &[MoveAside(2), MoveAside(3), Start(2), Start(3), Replace(2), Replace(3)]),
    ]),
    Case::Virtual(cause!(one_disk_lost), &[REPLACE_3]),
    Case::Virtual(cause!(slow_snapshot), &[(Lagging, "wait; a snapshot takes time", &[])]),
    Case::Virtual(cause!(one_rolled_back), &[
        (RolledBack, MOVE_3_ASIDE, &[MoveAside(3), Start(3), Replace(3)]),
    ]),
    Case::Virtual(cause!(two_rolled_back), &[
        (Diverged, MOVE_3_ASIDE, &[MoveAside(3), Start(3), Replace(3)]),
    ]),
    Case::Virtual(cause!(failed_sync), &[(Stopped, "fix the cause and restart it", &[Start(3)])]),
    Case::Virtual(cause!(non_member), &[(NotMember, "or stop it", &[Stop(4)])]),
    Case::Virtual(cause!(copy_runs), &[
        (RunsTwice, "stop one of the two processes permanently", &[StopCopy]),
    ]),
    Case::Virtual(cause!(other_cluster_name), &[
        (Unreachable, FIX_REFUSAL, &[Start(3)]),
    ]),
    Case::Virtual(cause!(other_program), &[
        (Refused, "run the same program on all data members", &[Start(3)]),
    ]),
    Case::Virtual(cause!(other_secret), &[(Unreachable, FIX_REFUSAL, &[CopySecrets])]),
    Case::Virtual(cause!(unshared_new_secret), &[(SecretMismatch, SAME_SECRETS, &[CopySecrets])]),
    Case::Virtual(cause!(other_secret_at_endpoint), &[(NoRoute, SAME_SECRETS, &[CopySecrets])]),
    Case::Virtual(cause!(isolated), &[(NoRoute, "check the network and the firewall", &[Heal])]),
    Case::Virtual(cause!(isolated), &[(NotFollowing, "its route to the leader", &[Heal])]),
    Case::Virtual(cause!(link_cut), &[(LinkDown, "check the addresses and the firewall", &[Heal])]),
    Case::Virtual(cause!(distant_leader), &[
        (DistantLeader, "run `holm transfer --to 2`", &[Transfer(2)]),
    ]),
    Case::Virtual(cause!(site_down), &[
        (WitnessActive, "start the data voters that are down", &[Start(2)]),
    ]),
    Case::Virtual(cause!(witness_down), &[(FaultTolerance, "see the warnings", &[]), START_3]),
    Case::Virtual(cause!(sites_failed_in_turn), &[
        (WritesMissing, "start the site that failed last", &[Start(1)]),
    ]),
    Case::Virtual(cause!(low_disk), &[(DiskLow, "free disk space", &[FreeSpace(3)])]),
    Case::Virtual(cause!(two_full_disks), &[
        (QuorumFailed, "fix the members' problems below", &[]),
        (DiskFull, "free disk space; the member resumes by itself", &[FreeSpace(2), FreeSpace(3)]),
    ]),
    Case::Virtual(cause!(stalled_disk), &[(DiskStalled, "check the device", &[RepairDisk(3)])]),
    Case::Virtual(cause!(full_store), &[(StoreFull, "delete keys", &[DeleteKeys])]),

    Case::Processes(Servers::protect_first,
        (NoAuthentication, "copy [[tokens]] and any tls_client_ca from the configuration of member \
            1, remove auth = \"off\", and restart member 2", Servers::copy_tokens_and_restart)),
    Case::Processes(Servers::add_token_to_first,
        (AccessDiffers, "give all members the same [[tokens]] and tls_client_ca, and send them \
            SIGHUP", Servers::copy_tokens_and_reload)),
    Case::Processes(Servers::reload_broken_file,
        (ReloadRejected, "fix the error in its log output, and reload", Servers::repair_file)),
    Case::Processes(Servers::enable_tls_on_second,
        (NoTls, "set tls_cert and tls_key, and restart member 1", Servers::enable_tls_on_first)),
    Case::Processes(Servers::install_expired_certificate,
        (Certificate, "and reload or restart the member", Servers::renew_certificate)),
    Case::Processes(Servers::add_wrong_endpoint,
        (Endpoint, "check the endpoint", Servers::remove_wrong_endpoint)),
    Case::Processes(Servers::override_copied_data,
        (DuplicateData, "move the unused directory aside, and restart", Servers::move_data_aside)),
];

/// The codes without a case, each with the reason.
const WITHOUT_CASE: &[(ProblemCode, &str)] = &[
    (Starting, "needs no remedy"),
    (MembersUnknown, "says whom to ask, and ends with `starting` or `repairing`"),
    (ReportMissing, "says whom to ask; the cluster has no problem"),
    (NoLeader, "ends with the next election, as timeouts adapt by default"),
    (OtherEpoch, "arises only with members before 0.1.4; later ones report `split`"),
    (Repairing, "the member has no handle yet; `library::repair` starts its peers"),
    (CommitStalled, "names no remedy; a failed disk is reported as `quorum_failed`"),
    (DiskSlow, "has the hint of `disk_stalled`, whose remedy lies outside Holm"),
    (StateMachine, "the remedy lies in the application"),
    (UpgradeHeldBack, "the remedy is a new build of the application; see `library::upgrades`"),
    (DeliveryBacklog, "the remedy lies in the application's receiver"),
    (DeliveryFault, "the remedy lies in the application's code"),
    (DeliveryStalled, "the remedy lies in the application's receiver"),
];

impl Case {
    fn codes(&self) -> Vec<ProblemCode> {
        match self {
            Self::Virtual(_, steps) => steps.iter().map(|(code, ..)| *code).collect(),
            Self::Processes(_, (code, ..)) => vec![*code],
        }
    }

    fn run(&self) {
        match self {
            Self::Virtual(cause, steps) => nodes::run(*cause, steps),
            Self::Processes(cause, step) => servers::run(*cause, *step),
        }
    }
}

#[test]
fn each_hint_leads_to_healthy_cluster() {
    let tested: Vec<_> = CASES.iter().flat_map(Case::codes).collect();
    for code in every_problem_code() {
        let has_reason = WITHOUT_CASE.iter().any(|(exempt, _)| *exempt == code);
        assert_ne!(tested.contains(&code), has_reason, "`{code}` needs either a case or a reason");
    }

    // A thread gives each case its own virtual time, and lets the later cases run after a failure.
    let has_failed = |case: &&'static Case| {
        let case = *case;
        std::thread::spawn(move || case.run()).join().is_err()
    };
    let failed: Vec<_> = CASES.iter().filter(has_failed).map(Case::codes).collect();
    assert!(failed.is_empty(), "the cases for these codes have failed: {failed:?}");
}
