use crate::scenarios::fixture::{Cell, names};

/// The reader comes first, and only it names a node.
const SHOP: &str = r#"
name: shop
services:
  backup: { image: "hello:1", volumes: ["/srv/app:/all:ro"], x-covey: { require: [node=h2] } }
  app: { image: "hello:1", volumes: ["/srv/app/data:/data"] }
"#;
const BLOG: &str = r#"
name: blog
services:
  app: { image: "hello:1", volumes: ["/srv/app/data:/data"], x-covey: { require: [node=h1] } }
"#;

#[testing::needs(root, tools)]
#[test]
fn services_that_mount_one_path_of_the_node_see_the_same_files() {
    let cell = Cell::new("shared-paths", 2);
    cell.submit("h1", &cell.file("shop.yaml", SHOP));
    let pid_of = |job: &str| cell.wait_running("h1", job, 1, &names(&["h2"]))[&0].pid;
    cell.run_script(
        "h2",
        &format!("test -d /proc/{}/root/data && echo rows > /srv/app/data/file", pid_of("shop-app")),
    );
    let read = format!("cat /proc/{}/root/all/data/file", pid_of("shop-backup"));
    assert_eq!(cell.run_script("h2", &read), "rows\n");
    cell.run_script("h1", "test ! -e /srv/app");

    let refused =
        cell.exec("h1", "covey").unwrap().args(["run", &cell.file("blog.yaml", BLOG)]).output().unwrap();
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && error.contains("paths: per-node"), "{error}");

    cell.crash("h2").unwrap();
    cell.power_on("h2", None).unwrap();
    assert_eq!(cell.run_script("h2", "cat /srv/app/data/file"), "rows\n");
}
