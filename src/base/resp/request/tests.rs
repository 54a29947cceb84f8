//! Tests of the request parsers with complete, fragmented and malformed input.

use super::*;

const LIMITS: Limits = Limits { max_bulk: 512 << 20, authenticated: true };

fn parse_all(input: &[u8], limits: Limits) -> (Vec<Vec<Vec<u8>>>, End, usize) {
    let mut buf = input.to_vec();
    let (mut batch, mut partial, mut from, mut out) = (Batch::default(), None, 0, vec![]);
    loop {
        let progress = parse(&mut buf, from, &mut partial, limits, &mut batch);
        for i in 0..batch.len() {
            let spans = batch.spans(batch.command(i));
            out.push(spans.iter().map(|s| s.of(&buf).to_vec()).collect());
        }
        from = progress.consumed;
        if progress.end != End::BatchFull {
            return (out, progress.end, from);
        }
    }
}

#[test]
fn pipeline_of_multibulk_and_inline_commands_parses_in_order() {
    let input = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING \"a b\" 'c'\r\n\r\n*0\r\n*-1\r\nECHO x\n";
    let (commands, end, consumed) = parse_all(input, LIMITS);
    assert_eq!(commands.len(), 3);
    assert_eq!(commands[0], [b"GET".to_vec(), b"k".to_vec()]);
    assert_eq!(commands[1], [b"PING".to_vec(), b"a b".to_vec(), b"c".to_vec()]);
    assert_eq!(commands[2], [b"ECHO".to_vec(), b"x".to_vec()]);
    assert_eq!((end, consumed), (End::NeedMore, input.len()));
}

#[test]
fn command_split_at_any_byte_parses_completely() {
    let input = b"*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$12\r\nhello\r\nworld\r\n*1\r\n$4\r\nPING\r\n";
    for cut in 0..input.len() {
        let (mut batch, mut partial) = (Batch::default(), None);
        let mut buf = input[..cut].to_vec();
        let first = parse(&mut buf, 0, &mut partial, LIMITS, &mut batch);
        let mut seen = batch.len();
        assert_eq!(first.end, End::NeedMore);
        // Move the unparsed input to the start of a new buffer, as happens between two reads.
        let mut rest = input[first.consumed..].to_vec();
        let second = parse(&mut rest, 0, &mut partial, LIMITS, &mut batch);
        seen += batch.len();
        assert_eq!((seen, second.end, first.consumed + second.consumed), (2, End::NeedMore, input.len()), "cut {cut}");
        let last = batch.spans(batch.command(batch.len() - 1));
        assert_eq!(last[0].of(&rest), b"PING");
    }
}

#[test]
fn malformed_requests_return_specific_protocol_errors() {
    let unauthenticated = Limits { authenticated: false, ..LIMITS };
    let cases: &[(&[u8], Limits, ProtocolError)] = &[
        (b"*x\r\n", LIMITS, ProtocolError::InvalidCount),
        (b"*2147483648\r\n", LIMITS, ProtocolError::InvalidCount),
        (b"*1\r\nfoo\r\n", LIMITS, ProtocolError::ExpectedDollar(b'f')),
        (b"*1\r\n$-10\r\n", LIMITS, ProtocolError::InvalidBulk),
        (b"*1\r\n$blabla\r\n", LIMITS, ProtocolError::InvalidBulk),
        (b"*1\r\n$2000000000\r\n", LIMITS, ProtocolError::InvalidBulk),
        (b"*1\r\n$3\r\nPING\r\n", LIMITS, ProtocolError::WrongBulkLength),
        (b"*1\r\n$5\r\nPING\r\n*1\r\n", LIMITS, ProtocolError::WrongBulkLength),
        (b"*1\r\n$4\r\nPING\n\n", LIMITS, ProtocolError::WrongBulkLength),
        (b"*11\r\n", unauthenticated, ProtocolError::UnauthenticatedCount),
        (b"*1\r\n$16385\r\n", unauthenticated, ProtocolError::UnauthenticatedBulk),
        (b"set \"\"\"test\r\n", LIMITS, ProtocolError::UnbalancedQuotes),
    ];
    for (input, limits, error) in cases {
        assert_eq!(parse_all(input, *limits).1, End::Error(*error), "{}", input.escape_ascii());
    }
}

#[test]
fn unterminated_headers_are_rejected_after_64_kib() {
    let long = |head: &[u8]| [head, &[b'1'; INLINE_MAX + 8]].concat();
    assert_eq!(parse_all(&long(b"*"), LIMITS).1, End::Error(ProtocolError::TooBigCountString));
    assert_eq!(parse_all(&long(b"*1\r\n$"), LIMITS).1, End::Error(ProtocolError::TooBigBulkString));
    assert_eq!(parse_all(&long(b"a"), LIMITS).1, End::Error(ProtocolError::TooBigInline));
}

#[test]
fn declared_lengths_do_not_allocate() {
    let (mut batch, mut partial) = (Batch::default(), None);
    let mut buf = b"*2000000000\r\n$536870912\r\nabc".to_vec();
    let progress = parse(&mut buf, 0, &mut partial, LIMITS, &mut batch);
    assert_eq!((progress.consumed, progress.end), (0, End::NeedMore));
    assert!(partial.expect("the command is incomplete").memory() < 1024);
}

/// If the first command blocks the client, the following commands are parsed again later. Parsing them in advance must
/// therefore not modify the buffer.
#[test]
fn parsing_ahead_leaves_the_buffer_unchanged() {
    let input = b"BLPOP q 0\r\nSET  a b\r\nECHO \"x y\"\r\nSET c d\r\n";
    let mut buf = input.to_vec();
    let (mut batch, mut partial) = (Batch::default(), None);
    let progress = parse(&mut buf, 0, &mut partial, LIMITS, &mut batch);
    assert_eq!((batch.len(), progress.end, buf.as_slice()), (2, End::BatchFull, input.as_slice()));
    let words: Vec<&[u8]> = batch.spans(batch.command(1)).iter().map(|span| span.of(&buf)).collect();
    assert_eq!(words, [b"SET".as_slice(), b"a", b"b"]);
    let progress = parse(&mut buf, progress.consumed, &mut partial, LIMITS, &mut batch);
    assert_eq!((batch.len(), progress.end, progress.consumed), (2, End::NeedMore, input.len()));
    assert_eq!(batch.spans(batch.command(0))[1].of(&buf), b"x y");
}

/// The strict parser agrees with the network parser on well-formed input, wherever the input is split.
#[test]
fn strict_parser_matches_network_parser_on_valid_input() {
    let input: &[u8] = b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$12\r\nhello\r\nworld\r\n*1\r\n$4\r\nPING\r\n*11\r\n$1\r\na\r\n\
        $1\r\nb\r\n$1\r\nc\r\n$1\r\nd\r\n$1\r\ne\r\n$1\r\nf\r\n$1\r\ng\r\n$1\r\nh\r\n$1\r\ni\r\n$1\r\nj\r\n$1\r\nk\r\n";
    let (expected, _, _) = parse_all(input, LIMITS);
    for cut in 0..=input.len() {
        let (mut batch, mut partial, mut out) = (Batch::default(), None, vec![]);
        let mut from = 0;
        for end in [cut, input.len()] {
            let (consumed, why) = parse_strict(&input[..end], from, &mut partial, &mut batch);
            assert_eq!(why, StrictEnd::NeedMore, "{cut}");
            for i in 0..batch.len() {
                let spans = batch.spans(batch.command(i));
                out.push(spans.iter().map(|s| s.of(input).to_vec()).collect::<Vec<_>>());
            }
            from = consumed;
        }
        assert_eq!((&out, from), (&expected, input.len()), "{cut}");
    }
}

#[test]
fn strict_parser_rejects_non_canonical_input() {
    let loose: [&[u8]; 14] = [
        b"PING\r\n",
        b"*0\r\n",
        b"*-1\r\n",
        b"*+1\r\n",
        b"*01\r\n",
        b"*1\rX",
        b"*1\n",
        b"*\r\n",
        b"*1\r\nPING\r\n",
        b"*1\r\n$-1\r\n",
        b"*1\r\n$04\r\nPING\r\n",
        b"*1\r\n$4\r\nPING\n\r",
        b"*1\r\n$4\r\rPING\r\n",
        b"*2147483648\r\n",
    ];
    for bytes in loose {
        let (mut batch, mut partial) = (Batch::default(), None);
        let good = b"*1\r\n$1\r\nx\r\n".len();
        let input = [&b"*1\r\n$1\r\nx\r\n"[..], bytes].concat();
        let end = parse_strict(&input, 0, &mut partial, &mut batch);
        assert_eq!((end, batch.len()), ((good, StrictEnd::NotACommand), 1), "{}", bytes.escape_ascii());
    }
    let (mut batch, mut partial) = (Batch::default(), None);
    let many = b"*1\r\n$1\r\nx\r\n".repeat(BATCH_MAX + 1);
    let (at, end) = parse_strict(&many, 0, &mut partial, &mut batch);
    assert_eq!(
        (at, end, batch.arg_count()),
        (many.len() / (BATCH_MAX + 1) * BATCH_MAX, StrictEnd::BatchFull, BATCH_MAX)
    );
}

#[test]
fn fast_path_agrees_with_the_general_parser() {
    let long = format!("*2\r\n$4\r\nECHO\r\n$99\r\n{}\r\n", "x".repeat(99));
    let samples = [
        b"*2\r\n$3\r\nGET\r\n$12\r\nhello\r\nworld\r\n".as_slice(),
        b"*1\r\n$4\r\nPING\r\n",
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n",
        long.as_bytes(),
    ];
    let mut accepted = 0;
    let mut compare = |text: &[u8]| {
        let (mut short, mut general) = (vec![Span { at: 7, len: 7 }], vec![Span { at: 7, len: 7 }]);
        let end = short_command(text, 0, &mut short);
        match (end, multibulk(text, 0, &mut None, LIMITS, &mut general)) {
            (Some(end), Step::Command { end: other }) => assert_eq!((end, &short), (other, &general)),
            (Some(_), _) => panic!("{}", text.escape_ascii()),
            (None, _) => assert_eq!(short.len(), 1),
        }
        accepted += end.is_some() as usize;
    };
    for sample in samples {
        for at in 0..sample.len() {
            compare(&sample[..=at]);
            for byte in 0..=255 {
                let mut other = sample.to_vec();
                other[at] = byte;
                compare(&other);
            }
        }
    }
    assert!(accepted > samples.len(), "the fast path should accept changes to payload bytes and header line feeds");
}

/// Parses `input` like a connection that moves arguments of 100 bytes or more to their own buffers, with reads split at
/// `cuts`. Returns the commands, the number of moved arguments, and why parsing stopped.
fn read_with_big_args(input: &[u8], cuts: &[usize]) -> (Vec<Vec<Vec<u8>>>, usize, End) {
    let (mut batch, mut partial, mut buf) = (Batch::default(), None::<Box<Partial>>, Vec::new());
    let (mut commands, mut big_arg_count, mut end) = (Vec::new(), 0, End::NeedMore);
    for piece in cuts.windows(2) {
        if let Some(partial) = partial.as_mut().filter(|partial| partial.bulk_len() >= 100) {
            partial.isolate_big_arg(&mut buf);
        }
        buf.extend_from_slice(&input[piece[0]..piece[1]]);
        if let Some(partial) = &mut partial {
            if partial.is_reading_big_arg(&buf) {
                continue;
            }
            partial.detach_big_arg(&mut buf);
        }
        let progress = parse(&mut buf, 0, &mut partial, LIMITS, &mut batch);
        for i in 0..batch.len() {
            let spans = batch.spans(batch.command(i));
            let arg =
                |span: &Span| span.big_arg_index().map_or_else(|| span.of(&buf), |number| batch.big_args.get(number));
            commands.push(spans.iter().map(|span| arg(span).to_vec()).collect());
            big_arg_count += spans.iter().filter_map(|span| span.big_arg_index()).count();
        }
        buf.drain(..progress.consumed);
        end = progress.end;
        if end != End::NeedMore {
            break;
        }
    }
    (commands, big_arg_count, end)
}

fn wire(commands: &[Vec<Vec<u8>>]) -> Vec<u8> {
    let mut input = Vec::new();
    for args in commands {
        input.extend(format!("*{}\r\n", args.len()).bytes());
        args.iter().for_each(|arg| input.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat()));
    }
    input
}

#[test]
#[ignore = "slow"]
fn detaching_big_args_does_not_change_parsed_commands() {
    let (mut rng, mut total_big_args) = (crate::rng::Rng::new(4), 0);
    for _ in 0..2000 {
        let arg = |rng: &mut crate::rng::Rng| {
            let len = [0, 3, 99, 100, 300, 5000][rng.index(6)];
            format!("{}\r\n", rng.below(1000)).bytes().cycle().take(len).collect::<Vec<u8>>()
        };
        let commands: Vec<Vec<_>> = (0..3).map(|_| (0..=rng.below(6)).map(|_| arg(&mut rng)).collect()).collect();
        let input = wire(&commands);
        let mut cuts: Vec<_> = (0..rng.below(60)).map(|_| rng.index(input.len())).chain([0, input.len()]).collect();
        cuts.sort_unstable();
        let (found, big_arg_count, end) = read_with_big_args(&input, &cuts);
        assert!(found == commands && end == End::NeedMore, "{cuts:?}");
        total_big_args += big_arg_count;
    }
    assert!(total_big_args > 2000);
}

#[test]
fn spans_of_many_arguments_are_not_copied_on_each_read() {
    let command: Vec<_> = (0..20_000).map(|n| n.to_string().into_bytes()).collect();
    let mut input = wire(std::slice::from_ref(&command));
    let (mut batch, mut partial, len) = (Batch::default(), None, input.len());
    parse(&mut input[..len / 2], 0, &mut partial, LIMITS, &mut batch);
    for end in (len / 2..len).step_by(1000) {
        assert_eq!(parse(&mut input[..end], 0, &mut partial, LIMITS, &mut batch).end, End::NeedMore);
        assert!(batch.spans.capacity() < 10_000, "the spans should have moved to the partial command");
    }
    parse(&mut input[..len - 1], 0, &mut partial, LIMITS, &mut batch);
    assert_eq!(partial.as_ref().map(|partial| partial.argument_bytes()), Some(command[..19_999].concat().len()));
    parse(&mut input, 0, &mut partial, LIMITS, &mut batch);
    assert!(batch.spans(batch.command(0)).iter().map(|span| span.of(&input)).eq(&command));
}

#[test]
fn big_arg_must_end_with_crlf_at_its_declared_length() {
    let mut input = wire(&[vec![b"ECHO".to_vec(), vec![b'v'; 200]]]);
    let len = input.len();
    input[len - 2] = b'x';
    assert_eq!(read_with_big_args(&input, &[0, 50, len]), (Vec::new(), 0, End::Error(ProtocolError::WrongBulkLength)));
}

#[test]
fn big_args_count_towards_the_request_size_limit() {
    let limits = Limits { max_bulk: u64::MAX, ..LIMITS };
    for (big_arg_bytes, expected) in [(0, Ok(())), (3 << 30, Err(ProtocolError::TooBigRequest))] {
        let mut state = ParseState { at: 0, args_left: 1, bulk_len: None };
        assert_eq!(parse_args(b"$2000000000\r\n", &mut state, big_arg_bytes, limits, &mut Vec::new()), expected);
    }
}
