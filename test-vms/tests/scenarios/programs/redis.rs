//! Redis Cluster. Its members learn each other's addresses from their connections, and talk on a port that nothing
//! declares.

use test_vms::programs::servers::redis_image;

use super::load;
use crate::scenarios::fixture::Cell;

const MEMBERS: [&str; 3] = ["r1", "r2", "r3"];

const COMPOSE: &str = "
name: redis
x-redis: &redis
  image: redis:7
  command: redis-server --protected-mode no --cluster-enabled yes --cluster-node-timeout 5000
services: { r1: *redis, r2: *redis, r3: *redis }
";

/// Runs `redis-cli` in a member. The timeout ends a `--cluster create` whose members never join.
fn redis_cli(cell: &Cell, member: &str, words: &str) -> test_vms::Result<String> {
    let task = format!("redis-{member}/0");
    let mut args = vec!["exec", &task, "--", "timeout", "90", "redis-cli"];
    args.extend(words.split(' '));
    cell.covey("h1", &args)
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn redis_cluster_forms_and_redirects_its_clients_to_each_member() {
    let cell = Cell::new("redis-cluster", 3);
    load(&cell, &redis_image());
    cell.run("h1", &cell.file("compose.yaml", COMPOSE));
    for member in MEMBERS {
        cell.wait(&format!("r1 reaches {member}"), || {
            Ok(redis_cli(&cell, "r1", &format!("-h {member} ping"))?)
        });
    }

    redis_cli(&cell, "r1", "--cluster create r1:6379 r2:6379 r3:6379 --cluster-yes").unwrap();
    for member in MEMBERS {
        cell.wait(&format!("{member} has joined"), || {
            let info = redis_cli(&cell, member, "cluster info")?;
            let has_joined = info.contains("cluster_state:ok") && info.contains("cluster_known_nodes:3");
            if has_joined { Ok(()) } else { Err(info) }
        });
    }

    // These keys have the slots 15495, 3300 and 7365, so each member gets one.
    for key in ["a", "b", "c"] {
        redis_cli(&cell, "r1", &format!("-c set {key} value-{key}")).unwrap();
        for member in MEMBERS {
            let value = redis_cli(&cell, member, &format!("-c get {key}")).unwrap();
            assert!(value.contains(&format!("value-{key}")), "{key} through {member}: {value}");
        }
    }
    for member in MEMBERS {
        assert_eq!(redis_cli(&cell, member, "dbsize").unwrap().trim(), "1", "{member}");
    }
}
