//! Network faults: cuts, packet loss and bandwidth limits.

use crate::lab::fixture::TestLab;

#[testing::needs(root, tools)]
#[test]
fn a_cut_separates_two_sets_of_hosts_until_healed() {
    let lab = TestLab::up("cut", 4);
    lab.assert_reaches("h1", "h3");
    lab.assert_reaches("h3", "h1");
    lab.cut(&["h1", "h2"], &["h3"], false).unwrap();
    for (a, b) in [("h1", "h3"), ("h2", "h3")] {
        lab.assert_unreachable(a, b);
        lab.assert_unreachable(b, a);
    }
    for (a, b) in [("h1", "h2"), ("h3", "h4"), ("h4", "h1")] {
        lab.assert_reaches(a, b);
        lab.assert_reaches(b, a);
    }
    // A second cut is added to the first, and `heal` removes both.
    lab.cut(&["h4"], &["h1"], true).unwrap();
    lab.assert_unreachable("h4", "h1");
    lab.assert_reaches("h1", "h4");
    lab.assert_unreachable("h1", "h3");
    lab.heal().unwrap();
    for (a, b) in [("h1", "h3"), ("h3", "h2"), ("h4", "h1")] {
        lab.assert_reaches(a, b);
    }
    let refused = lab.cut(&["h1"], &["h5"], false).unwrap_err().to_string();
    assert!(refused.contains("has no host `h5`"), "{refused}");
}

#[testing::needs(root, tools)]
#[test]
fn a_cut_survives_a_power_loss() {
    let lab = TestLab::up("cut-off", 2);
    lab.cut(&["h1"], &["h2"], false).unwrap();
    lab.crash("h2").unwrap();
    lab.power_on("h2", None).unwrap();
    lab.assert_unreachable("h1", "h2");
    lab.heal().unwrap();
    lab.assert_reaches("h1", "h2");
}

#[testing::needs(root, tools)]
#[test]
fn packet_loss_drops_a_percentage() {
    let lab = TestLab::up("loss", 2);
    assert_eq!(lab.count_arrivals("h1", "h2", 1000, 1000), 1000);
    lab.set_packet_loss("h2", 50.0).unwrap();
    // 500 are expected; 400 and 600 are more than six standard deviations away.
    let arrived = lab.count_arrivals("h1", "h2", 1000, 400);
    assert!((400..=600).contains(&arrived), "{arrived}");
    lab.set_packet_loss("h2", 100.0).unwrap();
    assert_eq!(lab.count_arrivals("h2", "h1", 20, 0), 0);
    lab.set_packet_loss("h2", 0.0).unwrap();
    assert_eq!(lab.count_arrivals("h1", "h2", 1000, 1000), 1000);
    assert!(lab.set_packet_loss("h2", 101.0).is_err());
}

#[testing::needs(root, tools)]
#[test]
fn bandwidth_is_limited_in_both_directions() {
    let lab = TestLab::up("rate", 2);
    lab.set_bandwidth("h2", 1).unwrap();
    assert!(lab.run("h2", "tc qdisc show dev eth0").contains("rate 1Mbit"));
    // The token bucket of 64 KiB and the queue of 50 ms hold less than a tenth of the data, which takes eight seconds
    // to pass.
    let sent = 1000;
    let arrived = burst(&lab, "h1", "h2", sent);
    assert!(arrived < sent / 2, "{arrived}");
    let arrived = burst(&lab, "h2", "h1", sent);
    assert!(arrived < sent / 2, "{arrived}");
    lab.set_bandwidth("h2", 0).unwrap();
    assert!(!lab.run("h2", "tc qdisc show dev eth0").contains("tbf"));
}

/// Sends packets of 1000 bytes at once and returns how many the receiver's network card counts.
fn burst(lab: &TestLab, from: &str, to: &str, packets: u64) -> u64 {
    let received = || -> u64 {
        lab.run(to, "sed -n 's/^ *eth0: *[0-9]* *\\([0-9]*\\).*/\\1/p' /proc/self/net/dev").parse().unwrap()
    };
    let before = received();
    lab.send(from, to, packets, 1000);
    received() - before
}
