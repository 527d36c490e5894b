//! The bucket's own script restores with sh, zstd, age and PostgreSQL, and fails unless it reaches its target.

use crate::instance::{Instance, as_owner, hand_over, majors, run};
use crate::restores::fail_over;
use crate::scene::{BRANCH, FOLDER, Scene, ledger};
use quorate_archive::keys::Keyring;
use quorate_archive::names::ObjectName;
use std::path::Path;
use std::process::Command;

/// The restored copy, or what the script has said.
fn by_script(bin: &Path, store: &Path, options: &[&str]) -> Result<Instance, String> {
    let (mut copy, mut script) = (Instance::empty(bin), as_owner("sh"));
    hand_over(store);
    script.env_clear().env("PATH", format!("{}:/usr/bin:/bin", bin.display()));
    script
        .current_dir(store.join("databases").join(FOLDER))
        .arg("restore.sh")
        .args(options)
        .arg(BRANCH)
        .arg(copy.data());
    let output = script.output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    copy.start(None);
    Ok(copy)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_restores_every_major_with_the_recovery_key() {
    if ["age", "zstd"].iter().any(|tool| Command::new(tool).arg("--version").output().is_err()) {
        return eprintln!("left out: the script needs age and zstd");
    }
    for (index, bin) in majors().iter().enumerate() {
        let folder = tempfile::tempdir().unwrap();
        let (store, key) = (folder.path(), folder.path().join("recovery key"));
        run(Command::new("age-keygen").arg("-o").arg(&key));
        let recovery = Keyring::parse(&std::fs::read_to_string(&key).unwrap()).unwrap();
        let key = key.to_str().unwrap();
        // The last goes without keys.
        let is_encrypted = index == 0 || index + 1 < majors().len();
        let mut scene = Scene::begin(bin, store.to_str().unwrap(), is_encrypted.then_some(&recovery)).await;
        scene.base().await;
        let mut scene = if index == 0 { fail_over(scene).await } else { scene };
        let middle = scene.commit().await;
        scene.write_segments(2).await;
        for _ in 0..3 {
            scene.commit().await;
            scene.archive().await.unwrap();
        }
        assert_eq!(ledger(&by_script(bin, store, &["-k", key]).unwrap()).await, ledger(&scene.primary).await);
        if index > 0 {
            continue;
        }

        let time = middle.format("%F %T%.6f").to_string();
        assert_eq!(
            ledger(&by_script(bin, store, &["-k", key, "-t", &time]).unwrap()).await,
            scene.ledger_at(middle).await
        );
        let edited = store.join("edited key");
        std::fs::write(
            &edited,
            format!("\u{feff}{}", std::fs::read_to_string(key).unwrap().replace('\n', " \r\n")),
        )
        .unwrap();
        let idle = crate::scene::now().format("%F %T%.6f GMT").to_string();
        scene.archive().await.unwrap();
        let copy = by_script(bin, store, &["-k", edited.to_str().unwrap(), "-t", &idle]).unwrap();
        assert_eq!(ledger(&copy).await, ledger(&scene.primary).await);
        let refusal = |options: &[&str]| by_script(bin, store, options).map(drop).unwrap_err();
        assert!(refusal(&[]).contains("give a recovery key"));
        assert!(refusal(&["-k", key, "-t", "2001-01-01 00:00:00"]).contains("no base backup had ended"));
        for time in ["2001-01-01 00:00:00+02", ""] {
            assert!(refusal(&["-k", key, "-t", time]).contains("in UTC"));
        }
        let piece =
            scene.names().await.into_iter().rfind(|name| matches!(name, ObjectName::Piece { .. })).unwrap();
        std::fs::remove_file(store.join(scene.branch.path(&piece))).unwrap();
        assert!(refusal(&["-k", key]).contains("the log has a gap"));
    }
}
