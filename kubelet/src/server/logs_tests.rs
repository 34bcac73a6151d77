//! Tests of `/containerLogs`.

use super::*;
use std::io::Write;

#[test]
fn lines_lose_their_prefix() {
    let lines = [
        "2026-01-01T00:00:01Z stdout F one\n",
        "2026-01-01T00:00:02Z stderr P tw",
        "\n",
        "2026-01-01T00:00:03Z stderr F o\n",
    ];
    let text = lines.concat();
    let check = |options: Options, want: &str| {
        let (mut out, mut is_mid_line) = (Vec::new(), false);
        for line in text.as_bytes().split_inclusive(|b| *b == b'\n') {
            render(line, &options, &mut is_mid_line, &mut out);
        }
        assert_eq!(String::from_utf8(out).unwrap(), want);
    };
    check(Options::default(), "one\ntwo\n");
    check(
        Options {
            stream: Some("stdout"),
            ..Options::default()
        },
        "one\n",
    );
    check(
        Options {
            since: Some("2026-01-01T00:00:03Z".parse().unwrap()),
            ..Options::default()
        },
        "o\n",
    );
    check(
        Options {
            timestamps: true,
            stream: Some("stdout"),
            ..Options::default()
        },
        "2026-01-01T00:00:01.000000000Z one\n",
    );
}

#[test]
fn only_a_new_containers_empty_log_is_waited_for() {
    let wait_ms = |now_ms| {
        first_output_wait(5_000_000_000, Timestamp::from_millisecond(now_ms).unwrap())
            .map(|wait| wait.as_millis())
    };
    assert_eq!([5_200, 6_001, 0].map(wait_ms), [Some(800), None, Some(1000)]);
}

#[tokio::test]
async fn first_output_ends_the_wait() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("0.log");
    let file = File::create(&path).unwrap();
    let mut waiting = std::pin::pin!(first_output(&path, &file));
    assert!(futures::FutureExt::now_or_never(&mut waiting).is_none());
    std::fs::write(&path, "line\n").unwrap();
    waiting.await.unwrap();
}

#[tokio::test]
async fn tails_begin_at_lines() {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(b"a\nbb\nccc\n").unwrap();
    for (lines, want) in [(0, 9), (1, 5), (2, 2), (3, 0), (9, 0)] {
        assert_eq!(tail_offset(&mut file, lines).await.unwrap(), want, "{lines}");
    }
}

#[test]
fn queries_become_options() {
    let now = "2026-01-01T00:01:00Z".parse().unwrap();
    let options = parse(
        &Query::parse(Some("follow=true&tailLines=5&sinceSeconds=60")),
        now,
    )
    .unwrap();
    assert!(options.follow && options.tail == Some(5));
    assert_eq!(options.since, Some("2026-01-01T00:00:00Z".parse().unwrap()));
    assert!(parse(&Query::parse(Some("tailLines=x")), now).is_err());
    let tail = |query| parse(&Query::parse(Some(query)), now).unwrap().tail;
    assert_eq!(["tail=3", "tail=all&tailLines=1"].map(tail), [Some(3), None]);
    for query in [
        "tailLines=-1",
        "limitBytes=0",
        "sinceSeconds=1&sinceTime=2026-01-01T00:00:00Z",
    ] {
        assert!(matches!(
            parse(&Query::parse(Some(query)), now),
            Err(Error::Invalid)
        ));
    }
}

#[test]
fn writes_one_timestamp_of_fixed_width_per_line() {
    let options = Options {
        timestamps: true,
        ..Options::default()
    };
    let (mut out, mut is_mid_line) = (Vec::new(), false);
    for line in [
        "2026-01-01T00:00:01.25Z stdout P a\n",
        "2026-01-01T00:00:02Z stdout F b\n",
        "2026-01-01T00:00:03.1+02:00 stdout F c\n",
    ] {
        render(line.as_bytes(), &options, &mut is_mid_line, &mut out);
    }
    assert_eq!(
        String::from_utf8(out).unwrap(),
        "2026-01-01T00:00:01.250000000Z ab\n2026-01-01T00:00:03.100000000+02:00 c\n"
    );
}

#[tokio::test]
async fn filtered_read_yields_and_ends_with_its_client() {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&b"2026-01-01T00:00:01Z stdout F one\n".repeat(10_000))
        .unwrap();
    assert!(futures::poll!(Box::pin(tail_offset(&mut file, usize::MAX))).is_pending());
    file.rewind().unwrap();
    let (sender, receiver) = mpsc::channel(1);
    let mut reader = Reader {
        path: PathBuf::new(),
        file,
        options: Options {
            since: Some(Timestamp::MAX),
            ..Options::default()
        },
        rest: Vec::new(),
        is_mid_line: false,
        sent: 0,
        sender,
    };
    let mut draining = std::pin::pin!(reader.drain());
    assert!(futures::poll!(&mut draining).is_pending());
    drop(receiver);
    assert!(!draining.await.unwrap());
}

#[test]
fn following_outlasts_a_restart_of_the_runtime() {
    assert!(!has_ended(Err(tonic::Status::unavailable("down"))));
    assert!(has_ended(Err(tonic::Status::not_found("removed"))));
    assert!(has_ended(Ok(ContainerState::ContainerExited)));
}
