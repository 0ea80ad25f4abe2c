//! Creates security directories and checks that nodes and clients accept them.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;

use kvstore_net::tls::{CallerSecurity, NodeFiles, NodeRequirements};
use tempfile::TempDir;

use super::*;

const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

/// Runs `kvstore cert create` with `arguments`, and returns its lines or its error.
fn create(place: &TempDir, arguments: &str) -> Result<Vec<String>, String> {
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        create: Create,
    }
    let out = place.path().join("security").display().to_string();
    let words = arguments.split_ascii_whitespace();
    let line = ["create", "--out", &out].into_iter().chain(words);
    let line = Line::try_parse_from(line).map_err(|error| error.to_string())?;
    line.create.run(NOW).map_err(|error| error.to_string())
}

/// The files below the directory, with mode and content.
fn files(place: &TempDir) -> BTreeMap<String, (u32, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let root = place.path().join("security");
    let mut directories = vec![root.clone()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).expect("a directory").flatten() {
            let (path, mode) =
                (entry.path(), entry.metadata().expect("there").permissions().mode());
            if path.is_dir() {
                assert_eq!(mode & 0o777, 0o700, "{}", path.display());
                directories.push(path);
                continue;
            }
            let name = path.strip_prefix(&root).expect("below").display().to_string();
            found.insert(name, (mode & 0o777, fs::read(&path).expect("a file")));
        }
    }
    found
}

fn check(place: &TempDir, node: &str, host: &str) -> Result<NodeFiles, String> {
    let files = Files::read(&place.path().join("security").join(node)).expect("a directory");
    let (node, host) = (node.to_owned(), host.to_owned());
    let expected = NodeRequirements { node, host, is_required: true, peer_certificates: true };
    NodeFiles::check(&files, &expected).map_err(|unfit| unfit.why)
}

#[test]
fn nodes_and_clients_accept_their_directories() {
    let place = tempfile::tempdir().expect("a directory");
    let lines = create(&place, "n1=10.0.0.1 n2=kv.example,[fd00::2] --user ada").expect("made");
    assert_eq!(lines.len(), 5, "{lines:?}");
    let made = files(&place);
    let names: Vec<&str> = made.keys().map(String::as_str).collect();
    let user = ["ca.crt", "tls.crt", "tls.key"];
    let node = ["ca.crt", "cluster-secret", "tls.crt", "tls.key"];
    let of = |name: &str, files: &[&str]| -> Vec<String> {
        files.iter().map(|file| format!("{name}/{file}")).collect()
    };
    let mut expected = [of("ada", &user), of("admin", &user), of("n1", &node), of("n2", &node)];
    let mut expected = expected.iter_mut().flat_map(std::mem::take).collect::<Vec<_>>();
    expected.extend(["ca.crt", "ca.key", "cluster-secret"].map(str::to_owned));
    expected.sort();
    assert_eq!(names, expected);
    for (name, (mode, _)) in &made {
        let is_open = Path::new(name).extension().is_some_and(|kind| kind == "crt");
        assert_eq!(*mode, if is_open { 0o644 } else { 0o600 }, "{name}");
    }

    for (node, host) in [("n1", "10.0.0.1"), ("n2", "kv.example"), ("n2", "fd00::2"), ("n2", "::1")]
    {
        let checked = check(&place, node, host).expect("it fits");
        assert_eq!(checked.facts().ends.saturating_since(NOW).as_secs() / 86_400, 800);
        assert!(!checked.is_guessable());
    }
    let why = check(&place, "n1", "10.0.0.2").expect_err("another host");
    assert!(why.starts_with("does not match kvstore.node.host 10.0.0.2; it has URI:"), "{why}");
    let why = check(&place, "ada", "localhost").expect_err("no node");
    assert!(why.starts_with("is the certificate of user ada; a node needs"), "{why}");
    for caller in ["ada", "admin", "n1"] {
        let directory = place.path().join("security").join(caller);
        CallerSecurity::read(&directory).expect("a caller may use it");
    }
}

#[test]
fn second_run_adds_missing_files_and_replaces_nothing() {
    let place = tempfile::tempdir().expect("a directory");
    create(&place, "n1=10.0.0.1").expect("made");
    let before = files(&place);
    create(&place, "n1=10.0.0.1 n4=10.0.0.4 --user ada").expect("added");
    let after = files(&place);
    assert_eq!(after.len(), before.len() + 4 + 3);
    assert!(before.iter().all(|(name, file)| after[name] == *file));
    assert_eq!(after["n4/cluster-secret"], before["n1/cluster-secret"]);
    let nothing = create(&place, "n1=10.0.0.1").expect("nothing to do");
    assert!(nothing[0].starts_with("all files already exist in "), "{nothing:?}");

    fs::remove_file(place.path().join("security/n1/cluster-secret")).expect("it was there");
    create(&place, "n1=10.0.0.1").expect("added");
    assert_eq!(files(&place), after);
}

#[test]
fn renewal_keeps_ca_secret_and_names() {
    let place = tempfile::tempdir().expect("a directory");
    create(&place, "n1=10.0.0.1 --name kv-store").expect("made");
    let before = files(&place);
    create(&place, "--renew").expect("renewed");
    let after = files(&place);
    assert_eq!(before.keys().collect::<Vec<_>>(), after.keys().collect::<Vec<_>>());
    for (name, file) in &before {
        let is_renewed = name.contains("/tls.");
        assert_eq!(after[name] != *file, is_renewed, "{name}");
    }
    for host in ["10.0.0.1", "kv-store"] {
        check(&place, "n1", host).expect("the names stay");
    }
    create(&place, "n1=10.0.0.9 --renew").expect("renewed");
    check(&place, "n1", "10.0.0.9").expect("it has moved");
    assert_eq!(files(&place)["admin/tls.crt"], after["admin/tls.crt"], "it was not named");
}

/// Restores the files in the CA's directory, as if the last step had been interrupted before
/// updating them.
fn interrupt(place: &TempDir, before: &BTreeMap<String, (u32, Vec<u8>)>) {
    for (name, (_, text)) in before.iter().filter(|(name, _)| !name.contains('/')) {
        fs::write(place.path().join("security").join(name), text).expect("written");
    }
}

#[test]
fn secret_is_rotated_in_three_steps() {
    let place = tempfile::tempdir().expect("a directory");
    create(&place, "n1=10.0.0.1 n2=10.0.0.2").expect("made");
    let secrets = |name: &str| {
        let text = files(&place)[name].1.clone();
        let text = String::from_utf8(text).expect("a text");
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let old = secrets("cluster-secret").remove(0);
    let mut new = String::new();
    for step in 1..=3 {
        let before = files(&place);
        for _ in 0..2 {
            interrupt(&place, &before);
            let lines = create(&place, "--new-secret").expect("a step");
            assert!(lines[0].starts_with(&format!("step {step} of 3: ")), "{lines:?}");
            if step == 1 {
                new = secrets("next-cluster-secret").remove(0);
                assert_ne!(new, old);
            }
            let expected = match step {
                1 => vec![old.clone(), new.clone()],
                2 => vec![new.clone(), old.clone()],
                _ => vec![new.clone()],
            };
            for name in ["cluster-secret", "n1/cluster-secret", "n2/cluster-secret"] {
                assert_eq!(secrets(name), expected, "{name}");
            }
        }
    }
    let lines = create(&place, "--new-secret").expect("the next rotation");
    assert!(lines[0].starts_with("step 1 of 3: "), "{lines:?}");
}

#[test]
fn ca_is_rotated_in_three_steps() {
    let place = tempfile::tempdir().expect("a directory");
    create(&place, "n1=10.0.0.1 --user ada").expect("made");
    let security = place.path().join("security");
    // The security directory of a token user, which has the CA file but no user certificate.
    fs::DirBuilder::new().mode(0o700).create(security.join("bob")).expect("made");
    fs::copy(security.join(CA), security.join("bob").join(CA)).expect("copied");
    let issuers = |directory: &Path, file: &str| -> Vec<String> {
        let facts = Files::read(directory).expect("there").inspect().expect("legal");
        let of_file = facts.into_iter().filter(|(path, _)| path.ends_with(file));
        of_file.map(|(_, facts)| facts.issuer).collect()
    };
    let old = issuers(&security, CA).remove(0);
    for step in 1..=3 {
        let before = files(&place);
        for _ in 0..2 {
            interrupt(&place, &before);
            let lines = create(&place, "--new-ca").expect("a step");
            assert!(lines[0].starts_with(&format!("step {step} of 3: ")), "{lines:?}");
            let all = issuers(&security, CA);
            assert_eq!(
                (all.len(), all.contains(&old)),
                if step < 3 { (2, true) } else { (1, false) }
            );
            for name in ["n1", "ada", "admin", "bob"] {
                assert_eq!(issuers(&security.join(name), CA), all, "{name}");
            }
            for name in ["n1", "ada", "admin"] {
                let issuer = issuers(&security.join(name), CERTIFICATE).remove(0);
                assert!(all.contains(&issuer) && (issuer == old) == (step == 1), "{name}");
            }
        }
        // Nodes can be added between steps.
        create(&place, &format!("m{step}=10.0.1.{step}")).expect("made");
        fs::remove_dir_all(security.join(format!("m{step}"))).expect("it was made");
    }
    check(&place, "n1", "10.0.0.1").expect("the names stay");
    assert!(files(&place).keys().all(|name| !name.contains("next") && !name.contains("last")));
    let lines = create(&place, "--new-ca").expect("the next rotation");
    assert!(lines[0].starts_with("step 1 of 3: "), "{lines:?}");
}

#[test]
fn invalid_commands_change_nothing_and_report_why() {
    let place = tempfile::tempdir().expect("a directory");
    let fails = |arguments: &str, why: &str| {
        let error = create(&place, arguments).expect_err(arguments);
        assert!(error.contains(why), "{arguments}: {error}");
    };
    fails("", "specify the nodes, for example: kvstore cert create n1=10.0.0.1");
    fails("n1", "expected NODE=HOST");
    fails("n1=", "is not a host name or address");
    fails("n1=10.0.0.1:9090", "omit the scheme and port");
    fails("n1=https://a", "omit the scheme and port");
    fails("../n1=a", "a name has 1 to 64 characters");
    fails("..=a", "must not begin with a dot");
    fails("ca.key=a", "ca.key is reserved as a file name");
    fails("admin=a", "admin is already the name of a node; choose a different name for the user");
    fails(
        "n1=a --user n1",
        "n1 is already the name of a node; choose a different name for the user",
    );
    fails("--new-secret", "cluster-secret: is missing");
    fails("--new-ca", "ca.crt: is missing");
    fails("--new-ca --new-secret", "cannot be used with");
    fails("n1=a --new-ca", "cannot be used with");
    assert!(!place.path().join("security").exists(), "nothing was written");

    create(&place, "n1=10.0.0.1").expect("made");
    let before = files(&place);
    fails(
        "n2=a --user n1",
        "n1 is already the name of a node; choose a different name for the user",
    );
    fails(
        "n2=a n1=10.0.0.2",
        "is not valid for host 10.0.0.2; use --renew to issue a new certificate",
    );
    assert_eq!(files(&place), before);
    let security = place.path().join("security");
    let other = tempfile::tempdir().expect("a directory");
    create(&other, "n1=10.0.0.1").expect("made");
    let foreign = other.path().join("security/ca.key");
    fs::copy(&foreign, security.join(CA_KEY)).expect("copied");
    fails("n2=a", "ca.key: does not match any certificate in ca.crt");
    fs::remove_file(security.join(CA_KEY)).expect("it was there");
    fails("n2=a", "ca.key: is missing; restore it");
    fs::copy(&foreign, security.join("n1").join(KEY)).expect("copied");
    fails("n2=a", "tls.key: does not belong to the certificate in tls.crt");
    fs::remove_file(security.join("n1").join(KEY)).expect("it was there");
    fails("n2=a", "tls.key: is missing beside tls.crt");
}

#[test]
fn files_of_other_programs_are_never_replaced() {
    let (place, other) = (tempfile::tempdir(), tempfile::tempdir());
    let (place, other) = (place.expect("a directory"), other.expect("a directory"));
    create(&place, "n1=10.0.0.1").expect("made");
    create(&other, "n1=10.0.0.1").expect("made");
    let security = place.path().join("security");
    let foreign_ca = files(&other).remove(CA).expect("it was made").1;
    fs::DirBuilder::new().mode(0o700).create(security.join("postgres")).expect("made");
    let foreign = ["postgres/ca.crt", "ca.new", "n1/tls.new"];
    for name in foreign {
        fs::write(security.join(name), &foreign_ca).expect("written");
    }
    for _ in 0..3 {
        create(&place, "--new-ca").expect("a step");
    }
    let rejected = create(&place, "--renew --user postgres").expect_err("the name is taken");
    assert!(rejected.contains("belongs to another application"), "{rejected}");
    for name in foreign {
        assert_eq!(files(&place)[name].1, foreign_ca, "{name}");
    }
}
