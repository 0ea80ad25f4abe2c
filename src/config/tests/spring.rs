//! Tests of Spring Boot compatibility, and of the value formats used in shells and containers.

use super::*;

fn id(world: &World) -> String {
    world.load().config.node.id
}

impl World {
    /// Writes a file into a subdirectory, creating the directory if needed.
    fn file_in(self, directory: &str, name: &str, text: impl AsRef<[u8]>) -> Self {
        fs::create_dir_all(self.dir.path().join(directory)).expect("a temporary directory");
        self.file(&format!("{directory}/{name}"), text)
    }

    fn warnings(&self) -> String {
        self.load().warnings.join("\n")
    }
}

#[test]
fn documents_apply_when_their_profiles_are_active() {
    let yaml = "kvstore.node.id: plain\n---\nspring.config.activate.on-profile: dev\nkvstore.node.id: dev\n\
        ---\nspring:\n  config.activate.on-profile: ['prod & !dev', live]\nkvstore:\n  node.id: prod\n\
        ---\nspring.profiles: old\nkvstore.node.id: old\n";
    for (profile, wanted) in [
        ("x", "plain"),
        ("dev", "dev"),
        ("prod", "prod"),
        ("prod,dev", "dev"),
        ("old", "old"),
        ("live", "prod"),
    ] {
        assert_eq!(id(&World::with(yaml).profile(profile)), wanted, "{profile}");
    }
    let not =
        "kvstore.node.id: a\n---\nspring.config.activate.on-profile: '!dev'\nkvstore.node.id: b\n";
    assert_eq!(id(&World::with(not)), "b");
    assert_eq!(id(&World::with(not).profile("dev")), "a");
    // A profile's own file overrides every document of the base file.
    let world =
        World::with(yaml).profile("dev").file("application-dev.yml", "kvstore.node.id: file\n");
    assert_eq!(id(&world), "file");
    let refusal = World::with("spring.config.activate.on-profile: a & b | c\n").refusal();
    assert!(
        refusal.starts_with("application.yml:1: spring.config.activate.on-profile: "),
        "{refusal}"
    );
    let kubernetes = "kvstore.node.id: a\n---\nspring.config.activate.on-cloud-platform: kubernetes\nkvstore.node.id: b\n";
    assert_eq!(id(&World::with(kubernetes)), "a");
    assert_eq!(id(&World::with(kubernetes).env("KUBERNETES_SERVICE_HOST", "10.0.0.1")), "b");
}

#[test]
fn included_and_grouped_profiles_are_active() {
    let yaml = "spring.profiles: { active: prod, include: base, group: { prod: 'db, mq' } }\n";
    let world = World::with(yaml)
        .file(
            "application-base.yml",
            "kvstore: { node.id: base, node.zone: base, hash-ring.shards: 2 }\n",
        )
        .file("application-prod.yml", "kvstore: { node.id: prod, node.zone: prod }\n")
        .file("application-mq.properties", "kvstore.node.id=mq\n");
    let config = world.load().config;
    let node = (config.node.id.as_str(), config.node.zone.as_deref(), config.hash_ring.shards);
    assert_eq!(node, ("mq", Some("prod"), 2));
}

#[test]
fn files_win_in_the_order_of_spring_boot() {
    let mut world = World::new();
    for (directory, name, text) in [
        (".", "application.yaml", "kvstore.node.id: n1"),
        (".", "application.yml", "kvstore.node.id: n2"),
        (".", "application.properties", "kvstore.node.id=n3"),
        ("config", "application.yml", "kvstore.node.id: n4"),
        ("config/a", "application.yml", "kvstore.node.id: n5"),
        ("config/b", "application.yml", "kvstore.node.id: n6"),
        (".", "application-default.yml", "kvstore.node.id: n7"),
    ] {
        world = world.file_in(directory, name, text);
        assert_eq!(
            id(&world),
            text.chars().rev().take(2).collect::<Vec<_>>().into_iter().rev().collect::<String>()
        );
    }
    let json =
        r#"{"kvstore": {"node": {"id": "json"}, "cluster.join": ["127.0.0.1:1"]}, "mine": 1}"#;
    world = world.env("KVSTORE_NODE_ID", "variable").env("SPRING_APPLICATION_JSON", json);
    assert_eq!(id(&world), "json");
    assert_eq!(world.load().config.cluster.join, ["127.0.0.1:1"]);
    world = world.set("kvstore.node.id=set");
    assert_eq!(id(&world), "set");
    world.sources.options.push(("--node-id", "kvstore.node.id", "option".to_owned()));
    assert_eq!(shown(&world.load(), "kvstore.node.id"), ("option".into(), "--node-id".into()));
    let refusal = World::new().env("SPRING_APPLICATION_JSON", "{").refusal();
    assert!(
        refusal.starts_with("environment SPRING_APPLICATION_JSON: is not valid JSON"),
        "{refusal}"
    );
}

#[test]
fn locations_and_names_choose_the_files() {
    let world = || {
        World::with("kvstore.node.id: here\n")
            .file_in("etc", "application.yml", "kvstore.node.id: etc\n")
            .file_in("etc", "application-prod.yml", "kvstore.node.zone: etc-prod\n")
            .file_in("etc", "kv.properties", "kvstore.node.id=kv\n")
    };
    assert_eq!(id(&world().env("SPRING_CONFIG_LOCATION", "file:./etc/")), "etc");
    assert_eq!(id(&world().env("SPRING_CONFIG_LOCATION", "'etc/kv.properties'")), "kv");
    assert_eq!(
        id(&world().env("SPRING_CONFIG_ADDITIONAL_LOCATION", "optional:file:etc/,optional:none/")),
        "etc"
    );
    assert_eq!(id(&world().set("spring.config.location=etc/").set("spring.config.name=kv")), "kv");
    let prod =
        world().env("SPRING_CONFIG_LOCATION", "etc/").env("SPRING_PROFILES_ACTIVE", "\"prod\"");
    assert_eq!(prod.load().config.node.zone.as_deref(), Some("etc-prod"));
    for (location, why) in [
        (
            "file:/none/",
            "environment SPRING_CONFIG_LOCATION: spring.config.location: there is no directory",
        ),
        ("none.yml", "none.yml: cannot be read: "),
        ("classpath:/kv.yml", "is in a Java archive"),
    ] {
        let refusal = world().env("SPRING_CONFIG_LOCATION", location).refusal();
        assert!(refusal.contains(why), "{refusal}");
    }
    let both = world().env("SPRING_CONFIG_LOCATION", "etc/").config("application.yml");
    assert_eq!(id(&both), "here");
    assert!(both.warnings().contains("SPRING_CONFIG_LOCATION has no effect"));
}

#[test]
fn imported_files_win_over_the_document_that_names_them() {
    let yaml =
        "spring.config.import: optional:file:.env[.properties], more/x.yml\nkvstore.node.id: a\n";
    let world = World::with(yaml).file_in(
        "more",
        "x.yml",
        "spring.config.import: y.yml\nkvstore.node.id: x\n",
    );
    let refusal = world.refusal();
    assert!(refusal.starts_with("more/y.yml: cannot be read"), "{refusal}");
    let world = world
        .file_in("more", "y.yml", "kvstore.node.zone: y\n")
        .file(".env", "kvstore.hash-ring.shards=4\n");
    let config = world.load().config;
    assert_eq!((config.node.id.as_str(), config.node.zone.as_deref()), ("x", Some("y")));
    assert_eq!(config.hash_ring.shards, 4);
    let refusal = World::with("spring.config.import: application.yml\n").refusal();
    assert!(refusal.contains("files import each other"), "{refusal}");
    let refusal = World::with("spring.config.import: 'configserver:http://c'\n").refusal();
    assert!(refusal.contains("not a supported location type"), "{refusal}");
}

#[test]
fn properties_files_support_lists_and_non_ascii_text() {
    let text = "kvstore.node.host = c\nkvstore.cluster.join[1]=b:2\nkvstore.cluster.join[0]=a:1\n\
        logging.file.name=K\\u00f6ln.log\nkvstore.storage.dataDir: /data\\\n   /kv\n";
    let config = World::new().file("application.properties", text).load().config;
    assert_eq!(config.cluster.join, ["a:1", "b:2"]);
    assert_eq!(config.logging.file, Some("Köln.log".into()));
    assert_eq!(config.storage.data_dir, PathBuf::from("/data/kv"));
    let world = World::new().file("application.properties", "logging.file.name=Köln.log");
    assert_eq!(world.load().config.logging.file, Some("Köln.log".into()));
    assert!(world.warnings().contains("ISO-8859-1"));
    let refusal = World::new().file("application.properties", "\nkvstore.grpc.prot=1\n").refusal();
    assert_eq!(
        refusal,
        "application.properties:2: kvstore.grpc.prot: no such key; did you mean kvstore.grpc.port?"
    );
}

#[test]
fn keys_of_other_applications_are_ignored_with_one_warning() {
    let yaml = "debug: true\njwt: { secret: hunter2 }\nshop:\n  servers: [{ name: a }]\n  base: /srv\n\
        service.port: 1\ngrpc.port: 7\nkvstore.storage.data-dir: ${shop.base}/kv\n";
    let world = World::with(yaml);
    let loaded = world.load();
    assert_eq!(loaded.config.storage.data_dir, PathBuf::from("/srv/kv"));
    assert_eq!(
        loaded.warnings,
        [
            "application.yml:7: grpc.port is ignored; did you mean kvstore.grpc.port?",
            "application.yml: ignored the following unknown settings: debug, grpc, jwt, service, shop",
        ]
    );
    assert!(!format!("{loaded:?}").contains("hunter2"));
    for (yaml, meant) in [
        ("kvsotre.grpc.port: 1", "kvstore.grpc.port"),
        ("sever.port: 1", "server.port"),
        ("server.prot: 1", "server.port"),
        ("kvstore: { grpc: { prot: 1 } }", "kvstore.grpc.port"),
    ] {
        let refusal = World::with(yaml).refusal();
        assert!(refusal.ends_with(&format!("did you mean {meant}?")), "{refusal}");
    }
}

#[test]
fn spring_ssl_settings_prevent_startup() {
    let why = "is not supported: TLS is configured with kvstore.security.dir; create its files with `kvstore cert create`";
    let world = World::new().env("SERVER_SSL_ENABLED", "true");
    assert_eq!(world.refusal(), format!("environment SERVER_SSL_ENABLED: {why}"));
    let key_store = "server.ssl.key-store: k.p12\n";
    assert_eq!(
        World::with(key_store).refusal(),
        format!("application.yml:1: server.ssl.key-store: {why}")
    );
    World::with(key_store).env("SERVER_SSL_ENABLED", "false").load();
    World::with("server.ssl: { enabled: '${TLS:false}', key-store: k.p12 }\n").load();
}

#[test]
fn a_yaml_file_is_read_in_every_encoding() {
    let text = "kvstore:\n  node:\n    id: n7 # \u{fffd}\n  storage.memtable.max-size: 64 MB\n";
    let units = || std::iter::once(0xfeff).chain(text.encode_utf16());
    for bytes in [
        text.as_bytes().to_vec(),
        units().flat_map(u16::to_le_bytes).collect(),
        units().flat_map(u16::to_be_bytes).collect(),
        text.replace('\n', "\r\n").into_bytes(),
    ] {
        let config = World::new().file("application.yml", bytes).load().config;
        assert_eq!((config.node.id.as_str(), config.storage.memtable_max_size), ("n7", 64 << 20));
    }
}

#[test]
fn latin_1_is_rejected_with_its_line() {
    for name in ["application.yml", "application.properties"] {
        for bytes in [&b"a: 1\n# K\xf6ln\n"[..], b"a: 1\nb: Ren\xe9"] {
            let refusal = World::new().file(name, bytes).refusal();
            let expected = format!("{name}:2: the text is not valid UTF-8; save the file as UTF-8");
            assert!(refusal.starts_with(&expected), "{refusal}");
        }
    }
}

#[test]
fn yaml_indented_with_no_break_spaces_is_rejected() {
    let refusal = World::with("kvstore:\n\u{a0}\u{a0}storage.data-dir: /srv/kv\n").refusal();
    assert!(refusal.starts_with("application.yml:2: the line is indented with"), "{refusal}");
}

#[test]
fn upper_case_m_means_minutes() {
    let config = World::new().set("kvstore.check.interval=1M").load().config;
    assert_eq!(config.check.interval, Some(Duration::from_mins(1)));
}

#[test]
fn springs_durations_and_log_directory_are_read() {
    let yaml = "kvstore.compaction.interval: PT5M\nlogging.file.path: /var/log\nkvstore.storage.data-dir: ${user.home}/kv\n";
    let world = World::with(yaml).env("HOME", "/home/ada");
    let config = world.load().config;
    assert_eq!(config.compaction.interval, Duration::from_mins(5));
    assert_eq!(config.logging.file, Some("/var/log/kvstore.log".into()));
    assert_eq!(config.storage.data_dir, PathBuf::from("/home/ada/kv"));
    let world = world.set("logging.file.name=x.log");
    assert_eq!(world.load().config.logging.file, Some("x.log".into()));
}

#[test]
fn log_file_has_a_default_that_either_key_disables() {
    let file_of = |yaml: &str| World::with(yaml).load().config.logging.file;
    assert_eq!(file_of(""), Some("logs/kvstore.log".into()));
    assert_eq!(file_of("logging.file.name: ''"), None);
    assert_eq!(file_of("logging.file.path: ''"), None);
    assert_eq!(file_of("logging.file: { name: '', path: /l }"), Some("/l/kvstore.log".into()));

    // The image and the systemd unit set this variable.
    let world = World::with("logging.file.name: kv.log").env("LOGGING_FILE_PATH", "");
    assert_eq!(world.load().config.logging.file, Some("kv.log".into()));
}

#[test]
fn quotes_are_stripped_and_home_directories_expanded() {
    let home = || World::new().env("HOME", "/home/ada");
    let dir = |world: World| world.load().config.storage.data_dir.display().to_string();
    for (text, meant) in [
        ("\"/data\"", "/data"),
        ("~/kv", "/home/ada/kv"),
        ("'~/kv'", "/home/ada/kv"),
        ("$HOME/kv", "/home/ada/kv"),
    ] {
        assert_eq!(dir(home().env("KVSTORE_STORAGE_DATADIR", text)), meant);
        assert_eq!(dir(home().set(&format!("kvstore.storage.data-dir={text}"))), meant);
        let file = format!("kvstore.storage.data-dir={text}");
        assert_eq!(dir(home().file("application.properties", file)), meant);
    }
    let world = home()
        .env("NODE_ID", "\"n1\"")
        .env("NODE_PORT", "'8081'")
        .env("KVSTORE_CLUSTER_MEMBERS", "\"n1=a:1\",\"n2=b:2\"")
        .env("KVSTORE_NODE_ZONE", "\"\"")
        .env("KVSTORE_BACKUP_DIR", "~/backups");
    let config = world.load().config;
    assert_eq!((config.node.id.as_str(), config.server.port, config.node.zone), ("n1", 8081, None));
    assert_eq!(config.cluster.members.len(), 2);
    assert_eq!(config.backup.dir, Some("/home/ada/backups".into()));
    let refusal = World::new().env("KVSTORE_STORAGE_DATADIR", "~bob/kv").refusal();
    assert!(refusal.ends_with("use an absolute path"), "{refusal}");
}

#[test]
fn literal_paths_and_quoted_secrets_of_earlier_releases_still_work() {
    // Simulate a setup from an earlier release, which created a directory literally named `~`, and
    // kept the quotes as part of the secret on every node.
    let world = World::new().env("HOME", "/home/ada").env("KVSTORE_STORAGE_DATADIR", "~/kv");
    let world = world.file_in("~/kv", "identity.json", "{}").env("KVSTORE_CLUSTER_SECRET", "\"s\"");
    let loaded = world.load();
    assert_eq!(loaded.config.storage.data_dir, PathBuf::from("~/kv"));
    assert_eq!(loaded.config.cluster.secret, "\"s\"");
    assert!(loaded.warnings.iter().any(|warning| warning.ends_with("contents to /home/ada/kv")));
    assert!(loaded.warnings.iter().any(|warning| warning.contains("quotes around it")));
}

#[test]
fn missing_profile_is_reported_even_if_its_name_is_part_of_another() {
    let world = World::with("spring.config.activate.on-profile: production & !(eu | us)\n")
        .file("application-staging.yml", "server.port: 1\n")
        .profile("prod,production,eu,stag,staging");
    let warnings = world.load().warnings;
    let missing: Vec<_> = warnings
        .iter()
        .filter_map(|text| Some(text.split_once(" has no configuration file")?.0))
        .collect();
    assert_eq!(missing, ["profile prod", "profile stag"]);
}
