//! Tests of planned layouts. The simulator tests observed situations, by causing each loss.

use super::*;

/// Returns two sites that meet only at a witness.
fn sites(north: usize, south: usize) -> Topology {
    let (a, b) = (["a", "b", "c"], ["d", "e", "f"]);
    Topology::from_sites(&[("north", &a[..north]), ("south", &b[..south])]).with_witness("w")
}

fn on_disks(topology: &Topology) -> Layout {
    Layout::of_topology(topology, |_| StorageKind::Disk)
}

/// Lists the losses that leave no quorum, and those that lose writes.
fn fatal(situation: &Situation) -> [String; 2] {
    let losses = situation.fault_tolerance().losses;
    [|it: &&Loss| !it.keeps_quorum, |it: &&Loss| !it.keeps_writes].map(|is_fatal| {
        losses.iter().filter(is_fatal).map(Loss::to_string).collect::<Vec<_>>().join(", ")
    })
}

#[test]
fn even_sites_depend_only_on_their_relay() {
    let mut topology = sites(2, 2);
    assert_eq!(fatal(&on_disks(&topology).planned()), ["site `witness`, member 5", ""]);
    assert!(topology_warnings(&topology).is_empty());
    topology.links.retain(|link| link.from != "north");
    assert_eq!(fatal(&on_disks(&topology).planned()), ["", ""]);
}

#[test]
fn site_that_is_a_quorum_ends_redundancy_while_the_other_is_down() {
    let mut situation = on_disks(&sites(3, 1)).planned();
    assert!(situation.is_redundant());
    assert!(situation.warnings()[0].starts_with("`north` has 3 of the 5 voters"));
    situation.health[3] = Health { is_up: false, has_writes: false, is_electable: true };
    assert_eq!(fatal(&situation), ["site `north`", "site `north`"]);
    assert!(!situation.is_redundant());
}

#[test]
fn removed_site_or_demoted_witness_ends_redundancy() {
    let file = sites(2, 2);
    let members = file.members.iter().filter(|it| it.island != "south").cloned();
    let voters = members.map(|member| (StorageKind::Disk, member, MemberRole::Voter));
    let (storage, members, roles) = voters.collect();
    assert!(!Layout::from_members(&file, storage, members, roles).planned().is_redundant());
    let mut demoted = on_disks(&file);
    demoted.roles[4] = MemberRole::Learner;
    let demoted = demoted.planned();
    assert!(!demoted.is_redundant() && demoted.warnings()[0].contains("does not vote"));
    let unnamed = on_disks(&Topology::from_addresses(["a", "b"]).with_witness("w")).planned();
    assert!(unnamed.is_redundant() && unnamed.warnings().is_empty());
}

#[test]
fn witness_is_no_copy_and_elects_no_stale_voter() {
    let storage = |id| if id == 1 { StorageKind::Memory } else { StorageKind::Disk };
    let mut situation = Layout::of_topology(&sites(1, 1), storage).planned();
    assert_eq!(fatal(&situation)[1], "site `south`, member 2");
    assert_eq!(situation.warnings(), [NO_DISK]);
    situation.health[1].is_electable = false;
    assert_eq!(situation.check_quorum(&[0]), Err(vec![1, 3]));
}

#[test]
fn cluster_without_witness_warns_only_about_voters_across_sites() {
    let mut topology = Topology::from_addresses(["a", "b", "c", "d"]);
    assert!(topology_warnings(&topology).is_empty());
    topology.members[3].island = "edge".into();
    assert!(topology_warnings(&topology)[0].starts_with("`here` has 3 of the 4 voters"));
    let mut hub = on_disks(&topology);
    hub.roles[3] = MemberRole::Learner;
    let hub = hub.planned();
    assert!(hub.warnings().is_empty() && fatal(&hub) == ["site `here`"; 2]);
}

#[test]
fn failed_disk_at_any_site_ends_redundancy() {
    for member in 0..3 {
        let mut situation = on_disks(&sites(1, 1)).planned();
        situation.health[member].is_up = false;

        assert!(!situation.is_redundant(), "position {member}");
        assert!(situation.warnings()[0].contains("would leave no quorum"));
    }
}
