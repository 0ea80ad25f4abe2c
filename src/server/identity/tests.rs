//! Tests which data directories a node accepts, and the error messages for rejected directories.

use kvstore_config::{Engine, Member};
use kvstore_db::state_machine::record;
use kvstore_storage::engine::{Durability, WriteBatch};
use kvstore_storage::util::fs::RealFileSystem;

use super::*;
use crate::storage::open_environment;

/// A configuration of node n1, in a directory that is removed after the test.
struct World {
    directory: tempfile::TempDir,
    config: Config,
}

impl World {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut config = Config::default();
        config.node.id = "n1".to_owned();
        config.storage.engine = Engine::Sled;
        config.storage.data_dir = directory.path().to_owned();
        Self { directory, config }
    }

    fn members(mut self, names: &[&str]) -> Self {
        self.config.cluster.members = names
            .iter()
            .map(|name| Member { node: (*name).to_owned(), address: format!("{name}:9090") })
            .collect();
        self
    }

    /// Opens the same directory with a changed configuration.
    fn but(&self, change: impl FnOnce(&mut Config)) -> Result<Identity, String> {
        let mut config = self.config.clone();
        change(&mut config);
        let opened = open_directory(&config);
        opened.map(|data| data.identity).map_err(|error| error.to_string())
    }

    fn open(&self) -> Result<Identity, String> {
        self.but(|_| {})
    }

    /// Returns the error message without the leading directory name.
    fn refusal(&self, change: impl FnOnce(&mut Config)) -> String {
        let refusal = self.but(change).expect_err("it asks for something else");
        let directory = self.directory.path().display().to_string();
        refusal.strip_prefix(&directory).expect("it names the directory").to_owned()
    }
}

fn open_directory(config: &Config) -> Result<DataDirectory, Error> {
    DataDirectory::open(
        &RealFileSystem,
        &NodeSettings { config: config.clone(), ..NodeSettings::default() },
    )
}

/// Changes the configuration to that of a joining node.
fn join(config: &mut Config) {
    config.cluster.members.clear();
    config.cluster.join = vec!["n2:9090".to_owned()];
}

fn formed(names: &[&str]) -> ClusterIdentity {
    let members =
        names.iter().map(|name| (NodeName::from(*name), Incarnation(Uuid::new_v4()))).collect();
    ClusterIdentity::new(members, 16)
}

#[test]
fn directory_keeps_its_identity_and_refuses_other_settings() {
    let world = World::new();
    let first = world.open().expect("a fresh directory");
    assert_eq!(
        first.place,
        ClusterRole::Member(MembershipState::Formed(first.single_node_cluster()))
    );
    assert_eq!(world.open().expect("the same again"), first);
    let end = "or another kvstore.storage.data-dir";
    assert_eq!(
        world.refusal(|config| config.node.id = "n2".to_owned()),
        format!(
            " was written with kvstore.node.id: n1, but the configuration says n2; set kvstore.node.id: n1 {end}"
        )
    );
    assert_eq!(
        world.refusal(|config| config.hash_ring.shards = 8),
        format!(
            " was written with kvstore.hash-ring.shards: 16, but the configuration says 8; set kvstore.hash-ring.shards: 16 {end}. To change the shard count, start the node and run `kvstore cluster split --shards 8`"
        )
    );
    assert_eq!(
        world.refusal(|config| config.storage.engine = Engine::Lsm),
        format!(
            " was written with kvstore.storage.engine: sled, but the configuration says lsm; set kvstore.storage.engine: sled {end}"
        )
    );
}

/// Writes a row directly to an engine, as standalone nodes did before Raft groups existed.
fn store(world: &World) {
    let environment = open_environment(&world.config, &(std::sync::Arc::new(RealFileSystem) as _))
        .expect("it opens");
    let engine = environment.open("shard-3").expect("it opens");
    let mut batch = WriteBatch::new();
    batch.put(&[&record::LAST_VERSION], &[&1u64.to_le_bytes()], None);
    engine.write(&batch, Durability::Sync).expect("is written");
}

#[test]
fn empty_standalone_directory_is_reinitialized_for_a_cluster() {
    let standalone = World::new();
    let first = standalone.open().expect("a fresh directory");
    let joining = standalone.but(join).expect("nothing is stored in it");
    assert_eq!(joining.place, ClusterRole::Member(MembershipState::Joining));
    assert_ne!(joining.incarnation, first.incarnation, "it gets a new incarnation");

    let standalone = World::new();
    standalone.open().expect("a fresh directory");
    let members = standalone.members(&["n1", "n2"]);
    let names = ["n1", "n2"].into_iter().map(NodeName::from).collect();
    let forming = members.open().expect("nothing is stored in it");
    assert_eq!(forming.place, ClusterRole::Member(MembershipState::Forming(names)));
}

#[test]
fn standalone_node_with_data_cannot_join_a_cluster() {
    let standalone = World::new();
    let first = standalone.open().expect("a fresh directory");
    store(&standalone);
    let refusal = standalone.refusal(join);
    assert_eq!(
        refusal,
        " holds data that node n1 stored while standalone; with kvstore.cluster.join that data would be abandoned. To keep the data, start this node without kvstore.cluster.join, and the others with kvstore.cluster.join: 127.0.0.1:9090. To start without the data, set another kvstore.storage.data-dir"
    );
    assert_eq!(standalone.open().expect("it is as it was"), first);
    let standalone = standalone.members(&["n1"]);
    assert_eq!(standalone.open().expect("it names nobody else"), first);
    let refusal = standalone.members(&["n1", "n2"]).refusal(|_| {});
    assert!(
        refusal.contains("with kvstore.cluster.members that data would be abandoned"),
        "{refusal}"
    );
}

#[test]
fn member_needs_no_setting_once_its_cluster_is_formed() {
    let member = World::new().members(&["n1", "n2", "n3"]);
    member.open().expect("a fresh directory");
    assert_eq!(
        member.refusal(|config| config.cluster.members.clear()),
        " began to form a cluster of n1, n2 and n3, but kvstore.cluster.members says nothing; restore the original member list, or empty the directory: nothing is stored in it yet"
    );
    let mut data = open_directory(&member.config).expect("the same");
    let cluster = formed(&["n1", "n2", "n3"]);
    data.set_formed(&RealFileSystem, cluster.clone()).expect("a writable directory");
    drop(data);
    let found = member.but(|config| config.cluster.members.clear()).expect("it knows them");
    assert_eq!(found.place, ClusterRole::Member(MembershipState::Formed(cluster)));
}

#[test]
fn a_member_keeps_its_incarnation_and_its_cluster_and_may_move() {
    let world = World::new().members(&["n3", "n1", "n2"]);
    let fresh = world.open().expect("a fresh directory");
    let names = ["n1", "n2", "n3"].into_iter().map(NodeName::from).collect();
    assert_eq!(fresh.place, ClusterRole::Member(MembershipState::Forming(names)));
    assert_eq!(world.open().expect("the same again"), fresh);
    assert_eq!(
        world.refusal(|config| config.cluster.members.truncate(2)),
        " began to form a cluster of n1, n2 and n3, but kvstore.cluster.members says n1 and n3; restore the original member list, or empty the directory: nothing is stored in it yet"
    );

    let mut data = open_directory(&world.config).expect("the same");
    let cluster = formed(&["n1", "n2", "n3"]);
    data.set_formed(&RealFileSystem, cluster.clone()).expect("a writable directory");
    let expected =
        Identity { place: ClusterRole::Member(MembershipState::Formed(cluster)), ..fresh };
    assert_eq!(data.identity, expected);
    drop(data);
    assert_eq!(world.open().expect("the same again"), expected);
    let moved = world.but(|config| config.cluster.members[0].address = "elsewhere:1".to_owned());
    assert_eq!(moved.expect("addresses may change"), expected);
}

#[test]
fn members_come_and_go_after_a_cluster_is_formed() {
    let world = World::new().members(&["n1", "n2", "n3"]);
    let mut data = open_directory(&world.config).expect("fresh");
    let founders = formed(&["n1", "n2", "n3"]);
    data.set_formed(&RealFileSystem, founders.clone()).expect("a writable directory");
    let later = ClusterIdentity { revision: 7, members: formed(&["n1", "n4"]).members, ..founders };
    data.set_formed(&RealFileSystem, later.clone()).expect("a writable directory");
    drop(data);
    let expected = ClusterRole::Member(MembershipState::Formed(later.clone()));
    // The configuration may list only some members, or former members.
    assert_eq!(world.open().expect("the founders").place, expected);
    let other = world.but(|config| config.cluster.members[1].node = "n9".to_owned());
    assert_eq!(other.expect("any member list is accepted").place, expected);
    assert_eq!(world.but(join).expect("an address").place, expected);

    let mut data = open_directory(&world.config).expect("the same");
    let file = world.directory.path().join(FILE);
    std::fs::remove_file(&file).expect("it is there");
    data.set_formed(&RealFileSystem, later).expect("nothing to do");
    assert!(!file.exists(), "what has not changed is not written");
}

#[test]
fn directory_stays_joining_until_it_is_admitted() {
    let world = World::new();
    let fresh = world.but(join).expect("a fresh directory");
    assert_eq!(fresh.place, ClusterRole::Member(MembershipState::Joining));
    assert_eq!(world.but(join).expect("the same again"), fresh);
    let elsewhere = world.but(|config| config.cluster.join = vec!["other:1".to_owned()]);
    assert_eq!(elsewhere.expect("any seed"), fresh);
    let refusal = " belongs to a node that is joining a cluster, but kvstore.cluster.join is not set; set kvstore.cluster.join to addresses of its members, or empty the directory: nothing is stored in it yet";
    assert_eq!(world.refusal(|_| {}), refusal);
    let world = world.members(&["n1", "n2"]);
    assert_eq!(world.refusal(|_| {}), refusal);

    let mut config = world.config.clone();
    join(&mut config);
    let mut data = open_directory(&config).expect("the same");
    let cluster = ClusterIdentity { revision: 3, ..formed(&["n1", "n2"]) };
    data.set_formed(&RealFileSystem, cluster.clone()).expect("a writable directory");
    drop(data);
    let place = ClusterRole::Member(MembershipState::Formed(cluster));
    assert_eq!(world.but(join).expect("the same again"), Identity { place, ..fresh });
}

#[test]
fn second_process_on_a_directory_is_refused_and_changes_nothing() {
    let world = World::new();
    let first = open_directory(&world.config).expect("a fresh directory");
    assert_eq!(
        world.refusal(|_| {}),
        " is in use by another process; stop that process, or set another kvstore.storage.data-dir"
    );
    let identity = first.identity.clone();
    drop(first);
    assert_eq!(world.open().expect("it is free"), identity);
}

#[test]
fn unrelated_directory_is_rejected_and_unchanged() {
    let world = World::new();
    let directory = world.directory.path();
    std::fs::write(directory.join("thesis.tex"), "x").expect("a writable directory");
    let refusal = world.refusal(|_| {});
    assert!(refusal.starts_with(" holds \"thesis.tex\" but no identity.json: "), "{refusal}");
    assert_eq!(RealFileSystem.list(directory).expect("it is there"), ["thesis.tex"]);
}

/// Writes a checksummed identity file with the given format version. `parts` holds additional JSON
/// fields.
fn write(world: &World, version: u32, parts: &str) {
    let json = format!(
        r#"{{"magic":"kvstore-data","version":{version},{parts},"incarnation":"0a1b2c3d-0000-4000-8000-000000000001","node":"n1","engine":"sled","shards":16}}"#
    );
    let text = format!("{json}\n{:08x}\n", crc32c::crc32c(json.as_bytes()));
    std::fs::write(world.directory.path().join(FILE), text).expect("a writable directory");
}

#[test]
fn older_identity_formats_are_read() {
    let world = World::new();
    let cluster = "6fa3bc4e-4a3f-4a6e-9b57-0f1d2c3b4a59";
    write(&world, 1, &format!(r#""cluster":"{cluster}""#));
    let found = world.open().expect("it is read");
    assert_eq!(found.place, ClusterRole::Standalone(cluster.parse().expect("an id")));
    assert_eq!(found.incarnation.to_string(), "0a1b2c3d-0000-4000-8000-000000000001");

    let world = world.members(&["n1", "n2"]);
    write(&world, 2, r#""forming":["n1","n2"]"#);
    let names = ["n1", "n2"].into_iter().map(NodeName::from).collect();
    let found = world.open().expect("it is read");
    assert_eq!(found.place, ClusterRole::Member(MembershipState::Forming(names)));

    let member = "0a1b2c3d-0000-4000-8000-000000000001";
    write(&world, 2, &format!(r#""cluster":"{cluster}","members":{{"n1":"{member}"}}"#));
    let found = world.open().expect("it is read");
    let formed = ClusterIdentity {
        cluster: cluster.parse().expect("an id"),
        revision: 0,
        members: [("n1".into(), found.incarnation)].into(),
    };
    assert_eq!(found.place, ClusterRole::Member(MembershipState::Formed(formed)));

    write(&world, 7, r#""forming":["n1","n2"]"#);
    let expected = "/identity.json has version 7; this release reads versions 1 to 6";
    assert_eq!(world.refusal(|_| {}), expected);
}

#[test]
fn disabling_security_takes_two_steps() {
    let world = World::new();
    let secured = |required: bool| {
        move |config: &mut Config| {
            config.security.dir = Some("security".into());
            config.security.required = required;
        }
    };
    assert!(!world.open().expect("new").is_secured);
    assert!(!world.but(secured(false)).expect("it changes over").is_secured);
    assert!(world.but(secured(true)).expect("it is secured").is_secured);
    let refusal = world.refusal(|_| {});
    assert!(
        refusal.starts_with(" belongs to a secured node; set kvstore.security.dir"),
        "{refusal}"
    );
    assert!(!world.but(secured(false)).expect("it goes back").is_secured);
    world.open().expect("authentication is disabled again");
}

#[test]
fn an_identity_whose_parts_contradict_each_other_is_refused() {
    let world = World::new().members(&["n1", "n2"]);
    let cluster = r#""cluster":"6fa3bc4e-4a3f-4a6e-9b57-0f1d2c3b4a59""#;
    for parts in [
        r#""joining":false"#.to_owned(),
        r#""joining":true,"forming":["n1","n2"]"#.to_owned(),
        format!(r#""joining":true,{cluster}"#),
        format!(r#""joining":true,{cluster},"members":{{}}"#),
        format!(r#""revision":7,{cluster}"#),
        r#""revision":7,"forming":["n1","n2"]"#.to_owned(),
    ] {
        write(&world, 3, &parts);
        let refusal = world.refusal(|_| {});
        assert!(refusal.contains("its fields contradict each other"), "{parts}: {refusal}");
    }
}

#[test]
fn a_damaged_identity_is_refused_wherever_it_is_damaged() {
    let world = World::new().members(&["n1", "n2"]);
    let identity = world.open().expect("a fresh directory");
    let path = world.directory.path().join(FILE);
    let intact = std::fs::read(&path).expect("it was written");
    std::fs::write(&path, &intact[1..]).expect("a writable file");
    assert_eq!(world.open().expect("it has a copy"), identity);
    assert_eq!(std::fs::read(&path).expect("it was mended"), intact);

    let copy = world.directory.path().join(format!("{FILE}.copy"));
    std::fs::write(copy, "").expect("a writable file");
    // A file truncated to zero bytes still exists, so the directory is not mistaken for a new one.
    for position in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[position] ^= 1;
        std::fs::write(&path, &damaged).expect("a writable file");
        assert!(world.open().is_err(), "byte {position}");
        std::fs::write(&path, &intact[..position]).expect("a writable file");
        assert!(world.open().is_err(), "cut at {position}");
    }
}

#[test]
fn etcd_mode_is_recorded_with_the_cluster() {
    let world = World::new().members(&["n1", "n2"]);
    let directory = world.directory.path();
    let settings = NodeSettings { config: world.config.clone(), ..NodeSettings::default() }
        .in_etcd_mode()
        .expect("no conflicts");
    let mut data = DataDirectory::open(&RealFileSystem, &settings).expect("new");
    assert!(!records_etcd_mode(&RealFileSystem, directory), "the node has no cluster yet");

    data.set_formed(&RealFileSystem, formed(&["n1", "n2"])).expect("a writable directory");
    drop(data);
    assert!(records_etcd_mode(&RealFileSystem, directory));
    assert!(world.open().expect("the mode is inherited").is_etcd_mode);
}

#[test]
fn identity_in_etcd_mode_keeps_its_format() {
    let world = World::new();
    let cluster = r#""cluster":"6fa3bc4e-4a3f-4a6e-9b57-0f1d2c3b4a59""#;
    write(&world, 5, &format!(r#"{cluster},"cluster-version":4,"etcd":true"#));
    assert!(world.open().expect("it is read").is_etcd_mode);

    let ordinary = World::new();
    ordinary.open().expect("a fresh directory");
    let text = std::fs::read_to_string(ordinary.directory.path().join(FILE)).expect("a file");
    assert!(!text.contains("etcd"), "{text}");
}

#[test]
fn generation_is_stored() {
    let world = World::new();
    let groups = Some(ShardGroups::of_generation(2, ShardLayout::ungrouped(40)));
    let mut directory = open_directory(&world.config).expect("a fresh directory");
    directory.set_layout(&RealFileSystem, groups).expect("writable");
    drop(directory);

    let text = std::fs::read_to_string(world.directory.path().join(FILE)).expect("readable");
    assert!(text.contains(r#""layout":{"shards":40},"generation":2"#), "{text}");
    assert_eq!(world.open().map(|identity| identity.layout), Ok(groups));
}

#[test]
fn cluster_version_and_outdated_members_are_stored() {
    let world = World::new();
    write(&world, 3, r#""cluster":"6fa3bc4e-4a3f-4a6e-9b57-0f1d2c3b4a59""#);
    let old = world.open().expect("it is read");
    assert!(old.awaits_migration() && old.may_have_outdated_peers());

    for (version, has_outdated_members) in [(7, true), (8, false)] {
        let mut directory = open_directory(&world.config).expect("it is read");
        directory.set_version(&RealFileSystem, version, has_outdated_members).expect("writable");
        drop(directory);

        let identity = world.open().expect("it is read");
        assert!(!identity.awaits_migration());
        assert_eq!(identity.may_have_outdated_peers(), has_outdated_members);
    }

    let refusal = world.refusal(|config| config.cluster.version_max = Some(7));
    assert!(refusal.starts_with(" belongs to a cluster with version 8"), "{refusal}");
}

#[test]
fn only_a_recovered_directory_of_an_existing_cluster_ignores_its_member_list() {
    for initial_state in [InitialState::New, InitialState::Existing] {
        for is_recovered in [false, true] {
            let world = World::new();
            let standalone = world.open().expect("an empty directory");
            if is_recovered {
                let marker = world.directory.path().join(crate::recovered_settings::FILE);
                std::fs::write(marker, "{}").expect("writes");
            }

            let world = world.members(&["n1", "n2"]);
            let mut config = world.config.clone();
            config.cluster.initial_state = initial_state;
            let settings = NodeSettings { config, ..NodeSettings::default() };
            let opened = DataDirectory::open(&RealFileSystem, &settings).expect("opens");

            let is_kept = is_recovered && initial_state == InitialState::Existing;
            assert_eq!(opened.identity == standalone, is_kept, "{initial_state}, {is_recovered}");
        }
    }
}

#[test]
fn probation_ends_after_a_day_of_running_time_across_restarts() {
    let world = World::new();
    for _ in 0..24 {
        let mut directory = open_directory(&world.config).expect("opens");
        assert!(directory.identity.probation_hours.is_some());
        directory.count_probation_hour(&RealFileSystem).expect("writable");
    }
    assert_eq!(world.open().expect("opens").probation_hours, None);
}

#[test]
fn restored_and_recovered_directories_have_no_probation() {
    let (restored, recovered) = (World::new(), World::new());
    let settings = NodeSettings { config: restored.config.clone(), ..NodeSettings::default() };
    Identity::restored(&settings, None, false)
        .write(&RealFileSystem, restored.directory.path())
        .expect("writable");
    let source = World::new().open().expect("opens");
    source.recovered(&RealFileSystem, recovered.directory.path(), None).expect("writable");

    for world in [restored, recovered] {
        assert_eq!(world.open().expect("opens").probation_hours, None);
    }
}
