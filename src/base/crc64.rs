//! CRC-64 with the Jones polynomial: the checksum at the end of an RDB file or a DUMP payload.
//!
//! The checksum is incremental, and its cost is negligible compared with reading a file. The table-driven version uses
//! slicing-by-16: a CRC is linear, so each byte of a 16-byte step contributes a term from the table for its distance to
//! the end of the step, and the previous CRC is XORed into the first eight bytes. Longer inputs are first reduced by
//! `folded` if the CPU supports carry-less multiplication.
//!
//! The crate `crc-fast` 1.9 is slower for the short inputs of AOF appends. On x86-64 it took 34 ns instead of 8 for 16
//! bytes, and 83 ns instead of 55 for 100 bytes. It is faster for long ones: 0.3 µs instead of 1.3 for 16 KiB.
//!
//! Invariants: `update(update(0, a), b)` is the checksum of `a` followed by `b`. There is no initial or final
//! inversion.
//!
//! Counterpart in C Redis: `crc64`.

#[cfg(target_arch = "x86_64")]
mod folded;

/// The polynomial 0xad93d23594c935a9, bit-reversed because the CRC shifts right.
const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;

const STEP: usize = 16;

/// `TABLES[d][b]` is the contribution of byte `b` when `d` more bytes follow it.
static TABLES: [[u64; 256]; STEP] = make_tables();

const fn make_tables() -> [[u64; 256]; STEP] {
    let mut tables = [[0; 256]; STEP];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u64;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 { crc >> 1 ^ POLYNOMIAL } else { crc >> 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut distance = 1;
    while distance < STEP {
        let mut byte = 0;
        while byte < 256 {
            let crc = tables[distance - 1][byte];
            tables[distance][byte] = crc >> 8 ^ tables[0][(crc & 0xff) as usize];
            byte += 1;
        }
        distance += 1;
    }
    tables
}

/// Extends the checksum `crc` with `bytes`. The initial checksum is 0.
pub fn update(crc: u64, bytes: &[u8]) -> u64 {
    #[cfg(target_arch = "x86_64")]
    if let Some((folded, rest)) = folded::fold(crc, bytes) {
        return by_tables(by_tables(0, &folded), rest);
    }
    by_tables(crc, bytes)
}

fn by_tables(mut crc: u64, bytes: &[u8]) -> u64 {
    let (steps, rest) = bytes.as_chunks::<STEP>();
    for step in steps {
        let head = crc.to_le_bytes();
        crc = 0;
        for (i, &byte) in step.iter().enumerate() {
            let byte = if i < head.len() { byte ^ head[i] } else { byte };
            crc ^= TABLES[STEP - 1 - i][usize::from(byte)];
        }
    }
    for &byte in rest {
        crc = crc >> 8 ^ TABLES[0][usize::from(crc as u8 ^ byte)];
    }
    crc
}

/// Maps the top byte of an entry of `TABLES[0]` to the entry's index. The top bytes are all distinct.
static ORIGINS: [u8; 256] = {
    let mut origins = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        origins[(TABLES[0][byte] >> 56) as usize] = byte as u8;
        byte += 1;
    }
    origins
};

/// Undoes the update with one zero byte: returns the `c` for which `update(c, &[0]) == crc`.
pub fn undo_zero_byte(crc: u64) -> u64 {
    let origin = ORIGINS[(crc >> 56) as usize];
    (crc ^ TABLES[0][usize::from(origin)]) << 8 | u64::from(origin)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bit_by_bit(mut crc: u64, bytes: &[u8]) -> u64 {
        for &byte in bytes {
            crc ^= u64::from(byte);
            for _ in 0..8 {
                crc = crc >> 1 ^ if crc & 1 == 1 { POLYNOMIAL } else { 0 };
            }
        }
        crc
    }

    #[test]
    fn crc64_zero_byte_update_can_be_undone() {
        for crc in [0, 1, 0xff, u64::MAX, POLYNOMIAL, 0x0123_4567_89ab_cdef] {
            assert_eq!(undo_zero_byte(update(crc, &[0])), crc);
        }
    }

    #[test]
    fn crc64_matches_standard_check_value() {
        assert_eq!(update(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(update(0, b""), 0);
        assert_eq!(update(7, b""), 7);
    }

    /// The payload is from `SET k hello` and `DUMP k` on Redis 7.0.15. Its last eight bytes are the checksum of the
    /// rest.
    #[test]
    fn crc64_matches_redis_dump_payload() {
        assert_eq!(&update(0, b"\x00\x05hello\x0a\x00").to_le_bytes(), b"cr\xdfve4 \n");
    }

    #[test]
    fn crc64_matches_bitwise_definition_for_every_length_and_split() {
        let bytes: Vec<u8> = (0..500u32).map(|i| (i * i * 167 + 13) as u8).collect();
        for len in 0..bytes.len() {
            let expected = bit_by_bit(0, &bytes[..len]);
            assert_eq!(update(0, &bytes[..len]), expected, "{len}");
            assert_eq!(by_tables(0, &bytes[..len]), expected, "{len}");
            let (a, b) = bytes[..len].split_at(len / 3);
            assert_eq!(update(update(0, a), b), expected, "{len}");
        }
    }
}
