//! Rotates the cluster secret or the CA without downtime. Each run performs one of three steps.
//!
//! | step | secret | CA |
//! |---|---|---|
//! | 1 | nodes also accept the new secret | nodes and users also trust the new CA |
//! | 2 | nodes authenticate with the new secret | certificates are reissued by the new CA |
//! | 3 | the old secret is removed | the old CA is removed |
//!
//! The files in the CA's directory, including the `next-*` and `last-*` files, determine the next
//! step. They are updated after all other files, so an interrupted step is repeated in full.

use std::path::Path;
use std::{fs, io};

use kvstore_net::tls::{Authority, CA, ClusterSecrets, SECRET, SECRETS_MAX};
use kvstore_storage::util::time::Timestamp;

use super::{
    CA_KEY, OPEN_MODE, Result, SECRET_MODE, directories, failed, file_error, issue, kind_and_name,
    new_secret, read, subjects, write,
};

const NEXT_SECRET: &str = "next-cluster-secret";
const NEXT_CA: &str = "next-ca.crt";
const NEXT_CA_KEY: &str = "next-ca.key";
const LAST_CA: &str = "last-ca.crt";

/// The state files of a rotation. These names are reserved: no node or user may have one.
pub(super) const FILES: [&str; 4] = [NEXT_SECRET, NEXT_CA, NEXT_CA_KEY, LAST_CA];

/// The end of each certificate in PEM.
const PEM_END: &str = "-----END CERTIFICATE-----";

/// Performs the next step of a secret rotation. Returns the lines to print.
pub(super) fn secret(out: &Path) -> Result<Vec<String>> {
    let path = out.join(SECRET);
    let known = read_secrets(&path)?
        .ok_or_else(|| file_error(&path, "is missing; there is no secret to rotate"))?;
    let known: Vec<&str> = known.iter().map(String::as_str).collect();

    let next = out.join(NEXT_SECRET);
    let new = match read_secrets(&next)? {
        Some(mut new) => new.swap_remove(0),
        None if known.len() >= SECRETS_MAX => {
            let why = format!(
                "has {SECRETS_MAX} secrets, the maximum that nodes accept; remove old ones"
            );
            return Err(file_error(&path, &why));
        }
        None => {
            let new = new_secret();
            write(&next, &new, SECRET_MODE)?;
            new.trim().to_owned()
        }
    };

    let others = || known.iter().copied().filter(|secret| *secret != new);
    let (step, secrets): (_, Vec<&str>) = match known.iter().position(|secret| *secret == new) {
        None => (1, others().chain([new.as_str()]).collect()),
        Some(0) => (3, vec![new.as_str()]),
        Some(_) => (2, [new.as_str()].into_iter().chain(others()).collect()),
    };
    replace(out, SECRET, &format!("{}\n", secrets.join("\n")), SECRET_MODE)?;

    let summary = match step {
        1 => "the nodes accept both the old and the new secret",
        2 => "the nodes authenticate with the new secret, and still accept the old one",
        _ => "the old secret is removed",
    };
    if step == 3 {
        remove(&next)?;
    }
    Ok(step_report(step, summary, "cluster-secret to each node", "--new-secret"))
}

/// Returns the secrets that a node would accept from a file, or `None` if it is missing or empty.
fn read_secrets(path: &Path) -> Result<Option<Vec<String>>> {
    let text = read(path)?.unwrap_or_default();
    let parsed =
        ClusterSecrets::parse(text.as_bytes(), &[]).map_err(|why| file_error(path, &why))?;
    Ok(parsed.map(|secrets| secrets.accepted))
}

/// Performs the next step of a CA rotation. Returns the lines to print.
pub(super) fn authority(out: &Path, now: Timestamp) -> Result<Vec<String>> {
    let [ca, key, next_ca, next_key, last] =
        [CA, CA_KEY, NEXT_CA, NEXT_CA_KEY, LAST_CA].map(|name| out.join(name));
    let there = |path: &Path| {
        read(path)?.ok_or_else(|| file_error(path, "is missing; restore it to rotate the CA"))
    };
    let (known, key_text) = (there(&ca)?, there(&key)?);
    let known = certificates(&known);
    let is_own = |certificate: &String| Authority::read(certificate, &key_text).is_ok();

    if read(&next_key)?.is_none() {
        // Step 2 is complete if `ca.key` no longer belongs to the previous CA.
        if let Some(old) = read(&last)?.filter(|old| !is_own(old)) {
            let old = certificates(&old);
            let kept: Vec<_> = known.into_iter().filter(|it| !old.contains(it)).collect();
            replace(out, CA, &kept.concat(), OPEN_MODE)?;
            remove(&next_ca)?;
            remove(&last)?;
            let summary = "the old CA is removed";
            return Ok(step_report(3, summary, "ca.crt to all nodes and users", "--new-ca"));
        }

        let own = known.iter().find(|it| is_own(it));
        let own =
            own.ok_or_else(|| file_error(&key, "does not match any certificate in ca.crt"))?;
        let new = Authority::new(now).map_err(failed)?;
        write(&last, own, OPEN_MODE)?;
        write(&next_ca, new.certificate(), OPEN_MODE)?;
        write(&next_key, &new.key(), SECRET_MODE)?;
    }

    let (new, new_key) = (there(&next_ca)?, there(&next_key)?);
    let new = certificates(&new).concat();
    if !known.contains(&new) {
        replace(out, CA, &(known.concat() + &new), OPEN_MODE)?;
        let summary = "nodes and users trust both the old and the new CA";
        return Ok(step_report(1, summary, "ca.crt to all nodes and users", "--new-ca"));
    }

    let authority = Authority::read(&new, &new_key).map_err(|why| file_error(&next_key, &why))?;
    for subject in subjects(out)? {
        for (path, text, mode) in issue(out, &authority, &subject, now)? {
            write(&path, &text, mode)?;
        }
    }
    write(&key, &new_key, SECRET_MODE)?;
    remove(&next_key)?;

    let summary = "all certificates are reissued by the new CA";
    Ok(step_report(2, summary, "each tls.crt and tls.key to its node or user", "--new-ca"))
}

/// Overwrites the file `name` wherever it exists in the subdirectories of `out` that belong to this
/// cluster. Then writes the file in `out` itself.
///
/// A directory belongs to this cluster if it has the certificate of a node or user, or trusts one
/// of the cluster's CAs. Other directories may have a `ca.crt` of another program.
fn replace(out: &Path, name: &str, text: &str, mode: u32) -> Result<()> {
    let authorities = read(&out.join(CA))?.unwrap_or_default();
    let subjects = subjects(out)?;
    for directory in directories(out)? {
        let trusted = read(&directory.join(CA))?.unwrap_or_default();
        let is_own = share_a_certificate(&trusted, &authorities)
            || subjects.iter().any(|subject| out.join(kind_and_name(subject).1) == directory);
        if is_own && directory.join(name).exists() {
            write(&directory.join(name), text, mode)?;
        }
    }
    write(&out.join(name), text, mode)
}

/// True if two PEM texts have a certificate in common.
pub(crate) fn share_a_certificate(one: &str, other: &str) -> bool {
    let other = certificates(other);
    certificates(one).iter().any(|certificate| other.contains(certificate))
}

fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(file_error(path, &error.to_string()))
        }
        _ => Ok(()),
    }
}

/// Splits PEM text into certificates, each followed by a newline.
fn certificates(pem: &str) -> Vec<String> {
    let each = pem.split_inclusive(PEM_END).map(str::trim).filter(|text| text.ends_with(PEM_END));
    each.map(|text| format!("{text}\n")).collect()
}

fn step_report(step: u32, summary: &str, copies: &str, option: &str) -> Vec<String> {
    let then = if step == 3 {
        "that was the last step".to_owned()
    } else {
        format!("when all recipients use the new files, run `kvstore cert create {option}` again")
    };
    vec![format!("step {step} of 3: {summary}"), format!("copy {copies}; {then}")]
}
