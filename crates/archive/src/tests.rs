//! The names and contents of an archive's objects, as released.

use crate::archive::{Archive, branch_name, folder_of};
use crate::branch::BranchFacts;
use crate::codec;
use crate::keys::Keyring;
use crate::names::{BaseId, ObjectName, PointDigest, SegmentId, moment};
use crate::samples::segments;
use crate::store::ArchiveStore;
use quorate_model::{DatabaseId, Lsn, Timeline};
use std::sync::Arc;
use uuid::Uuid;

#[tokio::test]
async fn recorded_objects() {
    let root = tempfile::tempdir().unwrap();
    let store =
        Arc::new(ArchiveStore::new(root.path().to_str().unwrap().parse().unwrap(), Default::default()));
    let unique = Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    let archive = Archive::new(store.clone(), folder_of("shop", "or-ders", DatabaseId(7), unique));
    let (keys, name) = (Keyring::derived_from(&[1; 32]).unwrap(), branch_name(3, unique));
    let recipients = [keys.recipient()];
    archive.save_keys(&keys, &recipients).await.unwrap();
    archive.describe("or-ders", b"{}", Some(&keys)).await.unwrap();
    let facts = BranchFacts { major: 17, system: 99, segments: segments() };
    let branch = archive.begin(&name, facts, Some(keys.clone())).await.unwrap();
    let only_file = async |folder: &str| store.list(folder).await.unwrap().remove(0).path;
    let key_file = only_file("keys").await;
    let facts_path = archive.path(&format!("{name}/facts"));

    let mut records = quorate_recorded::records!("objects")
        .fixed("key file, before its random end", &key_file[..key_file.len() - format!("{unique}.age").len()])
        .fixed("description file", only_file(&archive.path("about")).await)
        .fixed("facts of a branch", store.get(&facts_path).await.unwrap())
        .readable("wrapped keys", keys.wrap(&recipients).unwrap(), |bytes| {
            keys.open("x", bytes).is_ok_and(|opened| opened.recipient() == keys.recipient())
        });
    for (label, keys) in [("content", None), ("encrypted content", Some(&keys))] {
        records = records.readable(label, codec::encode("x", b"row", keys).unwrap(), |bytes| {
            codec::decode("x", bytes, keys).is_ok_and(|plain| plain == b"row")
        });
    }
    let (timeline, from, to) = (Timeline(2), Lsn(0x1_0030_0028), Lsn(0x1_0030_1000));
    let (segment, latest) =
        (SegmentId { start: Lsn(0x1_0030_0000), timeline }, moment(1_797_602_531_000_007));
    for (label, object) in [
        ("base", ObjectName::Base(BaseId { end: to, start: from, timeline, finished: latest })),
        ("pack", ObjectName::Pack(unique)),
        ("segment", ObjectName::Segment(segment)),
        ("piece", ObjectName::Piece { segment, from, to, latest }),
        ("history", ObjectName::History(timeline)),
        ("time of a segment", ObjectName::SegmentTime { segment, latest }),
        ("quiet", ObjectName::Quiet { lsn: to, at: latest }),
        ("restore point", ObjectName::Point { lsn: to, digest: PointDigest::of(b"half") }),
    ] {
        assert_eq!(ObjectName::parse(&object.path(segments()), segments()), Some(object));
        records = records.fixed(label, branch.path(&object));
    }
    records.check();
}
