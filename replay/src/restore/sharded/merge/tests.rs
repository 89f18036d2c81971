use super::*;
use redoubt_rdb::single_key_rdb;
use redoubt_test_server::REDIS_SERVER;
use redoubt_types::Db;

#[tokio::test]
async fn a_file_that_a_server_does_not_load_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let scratch = ScratchConfig {
        server: REDIS_SERVER.into(),
        modules: Vec::new(),
        dir: dir.path().to_owned(),
    };
    // The value is well formed, and belongs to a module that no server has.
    let rdb = single_key_rdb(
        9,
        Db::default(),
        b"k",
        0,
        b"\x07\x81\x01\x02\x03\x04\x05\x06\x07\x00\x00",
    );
    let (mut input, mut reader) = (tempfile::NamedTempFile::new().unwrap(), RdbReader::new());
    io::Write::write_all(&mut input, &rdb).unwrap();
    reader.feed(&rdb).unwrap();
    let summary = reader.finish().unwrap();

    let mut merger = Merger::new(&Env::real(), &scratch, &[Slots::all()]).unwrap();
    merger
        .add(input.path(), &summary, &Slots::all(), &drop)
        .await
        .unwrap();
    let error = merger.finish(&drop).await.err().unwrap().to_string();
    assert!(error.contains("no matching module type"), "{error}");
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}
