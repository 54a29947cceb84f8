//! Fuzzes the RESP request and reply parsers: the result must not depend on how the input is split into reads.
//!
//! Input: one byte of flags, one byte that seeds the read sizes, then the stream.

#![no_main]

use redstart_base::resp::request::{End, parse};
use redstart_base::resp::{Batch, Limits, Partial, ProtocolError, encode, reader};
use redstart_base::rng::Rng;
use redstart_fuzz as seeds;

type Command = Vec<Vec<u8>>;

/// Returns the parsed commands and the error that ended the stream, if any. With `big_args`, an incomplete argument
/// is moved to a buffer of its own, as the server does for big arguments.
fn parse_reads(reads: &[&[u8]], limits: Limits, big_args: bool) -> (Vec<Command>, Option<ProtocolError>) {
    let (mut commands, mut buffer, mut batch) = (Vec::new(), Vec::new(), Batch::default());
    let mut partial: Option<Box<Partial>> = None;
    for read in reads {
        buffer.extend_from_slice(read);
        if let Some(partial) = &mut partial {
            if partial.is_reading_big_arg(&buffer) {
                continue;
            }
            partial.detach_big_arg(&mut buffer);
        }
        let mut consumed = 0;
        loop {
            let progress = parse(&mut buffer, consumed, &mut partial, limits, &mut batch);
            for index in 0..batch.len() {
                let args = batch.spans(batch.command(index)).iter().map(|span| match span.big_arg_index() {
                    Some(number) => batch.big_args.get(number).to_vec(),
                    None => span.of(&buffer).to_vec(),
                });
                commands.push(args.collect());
            }
            consumed = progress.consumed;
            match progress.end {
                End::BatchFull => {}
                End::NeedMore => break,
                End::Error(error) => return (commands, Some(error)),
            }
        }
        buffer.drain(..consumed);
        if let Some(partial) = partial.as_mut().filter(|_| big_args) {
            partial.isolate_big_arg(&mut buffer);
        }
    }
    (commands, None)
}

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::resp), |data: &[u8]| {
    let [flags, seed, stream @ ..] = data else { return };
    let (mut rng, mut rest, mut reads) = (Rng::new(u64::from(*seed)), stream, Vec::new());
    while !rest.is_empty() {
        let size = 1 + rng.index(1 << (seed % 12));
        reads.extend(rest.split_off(..size.min(rest.len())));
    }

    let limits = Limits { max_bulk: 512 << 20, authenticated: flags & 1 != 0 };
    let whole = parse_reads(&[stream], limits, false);
    assert_eq!(parse_reads(&reads, limits, flags & 2 != 0), whole);

    let mut encoded = Vec::new();
    whole.0.iter().for_each(|command| encode::request(&mut encoded, command.iter().map(Vec::as_slice)));
    assert_eq!(parse_reads(&[&encoded], Limits { authenticated: true, ..limits }, false), (whole.0, None));

    let (mut reply_end, mut received) = (reader::ReplyScanner::default(), 0);
    let mut results = reads.iter().map(|read| {
        received += read.len();
        reply_end.find_end(&stream[..received])
    });
    assert_eq!(results.find(|result| *result != Ok(None)).unwrap_or(Ok(None)), reader::ReplyScanner::default().find_end(stream));
});
