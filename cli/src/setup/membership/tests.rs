use super::*;

fn host(name: char) -> Host {
    Host::parse(&name.to_string()).unwrap()
}

fn id(name: char) -> NodeId {
    NodeId::new(u64::from(name)).unwrap()
}

fn cluster(number: u8) -> ClusterId {
    ClusterId::new([number; 16])
}

/// Decides for the host `own`. Each word of `nodes` is a host's letter and its node's state: `+` is in the cluster of `members`, `0` is
/// empty, `w` is empty with a new id, `x` is in another cluster, and `-` is silent.
fn decided(own: char, nodes: &str, members: &str) -> Membership {
    let member = |name: char| Member {
        node: id(name),
        name: name.to_string(),
        address: format!("{name}:7100"),
    };
    let answer = |word: &str| {
        let (name, state) = (word.chars().next().unwrap(), &word[1..]);
        let answer = Answer {
            node: id(if state == "w" {
                name.to_ascii_uppercase()
            } else {
                name
            }),
            cluster: ["+", "x"]
                .contains(&state)
                .then(|| cluster(u8::from(state == "x"))),
            is_leader: false,
            members: members.chars().filter(|_| state == "+").map(member).collect(),
        };
        (host(name), (state != "-").then_some(answer))
    };
    decide(&host(own), &Vec::from_iter(nodes.split(' ').map(answer)))
}

fn outside(old: Option<&str>, has_majority: bool) -> Membership {
    let old = old.map(str::to_owned);
    Membership::Outside { old, has_majority }
}

#[test]
fn only_empty_nodes_that_all_answer_form_a_cluster() {
    assert_eq!(decided('a', "a0 b0 c0", ""), Membership::NeedsBootstrap);
    assert_eq!(decided('a', "a0 b0 c-", ""), Membership::Awaits(vec![host('c')]));
    assert_eq!(decided('a', "a- b0 c0", ""), Membership::Unknown);
    assert_eq!(decided('a', "a+ bx c0", "abc"), Membership::Divided);
}

#[test]
fn any_host_finishes_an_interrupted_bootstrap() {
    for own in ['a', 'b'] {
        assert_eq!(decided(own, "a+ b0 c0", "abc"), Membership::NeedsBootstrap);
    }
    assert_eq!(decided('b', "a+ b0 c0", ""), Membership::Unknown);
}

#[test]
fn an_empty_node_replaces_its_namesake_or_a_host_that_has_left_the_list() {
    assert_eq!(decided('c', "a+ b+ cw", "abc"), outside(Some("c"), true));
    assert_eq!(decided('d', "a+ b+ d0", "abc"), outside(Some("c"), true));
    assert_eq!(decided('e', "a+ d- e0", "cba"), outside(Some("c"), true));
    assert_eq!(decided('d', "a+ b+ c+ d0 e-", "abc"), outside(None, true));
}

#[test]
fn two_empty_nodes_join_the_survivor_and_never_bootstrap() {
    assert_eq!(decided('b', "a+ bw cw", "a"), outside(None, true));
    assert_eq!(
        decided('b', "a+ bw cw", "abc"),
        outside(Some("b"), false),
        "before the recovery"
    );
    assert_eq!(decided('b', "a- bw cw", "a"), Membership::Awaits(vec![host('a')]));
}

#[test]
fn a_member_names_the_hosts_that_are_missing() {
    for (nodes, missing) in [("a+ b+ c+", ""), ("a+ b- cw", "bc")] {
        let (cluster, missing) = (cluster(0), missing.chars().map(host).collect());
        assert_eq!(
            decided('a', nodes, "abc"),
            Membership::Member { cluster, missing }
        );
    }
}
