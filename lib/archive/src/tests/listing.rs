//! Tests how the archives under one URL are found and described.

use super::{archive_in, base_at, cluster, empty, entries, gathered, objects, put, rdb_stream, seed};
use crate::{Archive, ArchiveError, Contents};
use redoubt_types::{ClusterId, JournalName, Offset};

/// Archives two transactions. The first is larger than the bytes that are read for a header.
async fn fill(place: &Archive, cluster: ClusterId, journal: &JournalName, last_bytes: u16) {
    let (mut span, bytes) = gathered(&entries(&[(2, 40_000), (4, last_bytes)]));
    (span.cluster, span.journal) = (cluster, journal.clone());
    put(
        &place.journal_archive(cluster, journal),
        Offset::ZERO,
        (span, bytes),
    )
    .await;
}

#[tokio::test]
async fn clusters_are_told_apart_by_their_dates_and_an_empty_one_does_not_count() {
    let dir = tempfile::tempdir().unwrap();
    let (place, default) = (archive_in(&dir), JournalName::default());
    let (old, new) = (cluster(), ClusterId::new([1; 16]));
    fill(&place, old, &default, 1_000).await;
    place.journal_archive(new, &default).try_write().await.unwrap();
    let only = Contents::list(&place.find(None, &default).await.unwrap()).await;
    assert_eq!(only.unwrap().last.cluster, old);

    fill(&place, new, &default, 9_000).await;
    for (number, name) in [(2, "data-10"), (3, "data-9")] {
        let name = JournalName::parse(name).unwrap();
        fill(&place, ClusterId::new([number; 16]), &name, 10).await;
    }
    let found = place.overview().await.unwrap();
    let names = Vec::from_iter(found.iter().map(|it| it.last.journal.as_str()));
    assert_eq!(names, ["data-9", "data-10", "default", "default"]);
    assert_eq!((found[2].last.cluster, found[3].last.cluster), (old, new));
    assert_eq!(found[2].since, entries(&[(2, 40_000)])[0].captured);

    // An entry's time in milliseconds equals the offset of its end.
    let Err(ArchiveError::Several(lines)) = place.find(None, &default).await else {
        panic!("one of two clusters was chosen");
    };
    assert_eq!(lines, format!("\n  {}\n  {}", found[2], found[3]));
    assert!(
        lines.contains(&format!("{old}  default  from 1970-01-01T00:00:40.")),
        "{lines}"
    );
    let shards = place.shards_of("data").await.unwrap();
    assert_eq!(place.overview_of(shards).await.unwrap(), found[..2]);
}

#[tokio::test]
async fn a_listing_notices_that_the_stream_ends_before_a_base() {
    let objects = objects(&entries(&seed(100)));
    let (_dir, archive) = empty();
    put(&archive, Offset::ZERO, objects[0].clone()).await;
    let (base, rdb) = base_at(&objects[1].0.end);
    archive.put_base(&base, rdb_stream(rdb)).await.unwrap();
    let listed = Contents::list(&archive).await.unwrap();
    assert_eq!(listed.base_after_end(&archive).await.unwrap(), Some(base.at()));

    put(&archive, objects[0].0.end.at, objects[1].clone()).await;
    assert_eq!(listed.base_after_end(&archive).await.unwrap(), None);
}
