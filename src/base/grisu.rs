//! The Grisu2 algorithm (Florian Loitsch, 2010), which finds short decimal digits for a double.
//!
//! The standard library always finds the shortest digits. Grisu2 returns a longer or a different last digit for a few
//! doubles, and replies must have the same bytes as those of Redis 8.
//!
//! Invariants: the digits parse back to the same double.
//!
//! Counterpart in C Redis: `fpconv_dtoa`.

const FIRST_POWER: i32 = -348;
const POWER_STEP: i32 = 8;

/// The rounded leading 64 bits of `10^(FIRST_POWER + POWER_STEP * index)`.
#[rustfmt::skip]
static POWERS: [u64; 87] = [
    0xfa8fd5a0081c0288, 0xbaaee17fa23ebf76, 0x8b16fb203055ac76, 0xcf42894a5dce35ea, 0x9a6bb0aa55653b2d,
    0xe61acf033d1a45df, 0xab70fe17c79ac6ca, 0xff77b1fcbebcdc4f, 0xbe5691ef416bd60c, 0x8dd01fad907ffc3c,
    0xd3515c2831559a83, 0x9d71ac8fada6c9b5, 0xea9c227723ee8bcb, 0xaecc49914078536d, 0x823c12795db6ce57,
    0xc21094364dfb5637, 0x9096ea6f3848984f, 0xd77485cb25823ac7, 0xa086cfcd97bf97f4, 0xef340a98172aace5,
    0xb23867fb2a35b28e, 0x84c8d4dfd2c63f3b, 0xc5dd44271ad3cdba, 0x936b9fcebb25c996, 0xdbac6c247d62a584,
    0xa3ab66580d5fdaf6, 0xf3e2f893dec3f126, 0xb5b5ada8aaff80b8, 0x87625f056c7c4a8b, 0xc9bcff6034c13053,
    0x964e858c91ba2655, 0xdff9772470297ebd, 0xa6dfbd9fb8e5b88f, 0xf8a95fcf88747d94, 0xb94470938fa89bcf,
    0x8a08f0f8bf0f156b, 0xcdb02555653131b6, 0x993fe2c6d07b7fac, 0xe45c10c42a2b3b06, 0xaa242499697392d3,
    0xfd87b5f28300ca0e, 0xbce5086492111aeb, 0x8cbccc096f5088cc, 0xd1b71758e219652c, 0x9c40000000000000,
    0xe8d4a51000000000, 0xad78ebc5ac620000, 0x813f3978f8940984, 0xc097ce7bc90715b3, 0x8f7e32ce7bea5c70,
    0xd5d238a4abe98068, 0x9f4f2726179a2245, 0xed63a231d4c4fb27, 0xb0de65388cc8ada8, 0x83c7088e1aab65db,
    0xc45d1df942711d9a, 0x924d692ca61be758, 0xda01ee641a708dea, 0xa26da3999aef774a, 0xf209787bb47d6b85,
    0xb454e4a179dd1877, 0x865b86925b9bc5c2, 0xc83553c5c8965d3d, 0x952ab45cfa97a0b3, 0xde469fbd99a05fe3,
    0xa59bc234db398c25, 0xf6c69a72a3989f5c, 0xb7dcbf5354e9bece, 0x88fcf317f22241e2, 0xcc20ce9bd35c78a5,
    0x98165af37b2153df, 0xe2a0b5dc971f303a, 0xa8d9d1535ce3b396, 0xfb9b7cd9a4a7443c, 0xbb764c4ca7a44410,
    0x8bab8eefb6409c1a, 0xd01fef10a657842c, 0x9b10a4e5e9913129, 0xe7109bfba19c0c9d, 0xac2820d9623bf429,
    0x80444b5e7aa7cf85, 0xbf21e44003acdd2d, 0x8e679c2f5e44ff8f, 0xd433179d9c8cb841, 0x9e19db92b4e31ba9,
    0xeb96bf6ebadf77d9, 0xaf87023b9bf0ee6b,
];

/// The fewest and the most fraction bits of the scaled number. Its integer part then fits in 32 bits, and its fraction
/// can be multiplied by ten.
const FRACTION_BITS: std::ops::RangeInclusive<i32> = 32..=60;

/// Returns the digits of a positive finite `value` as an integer, and the power of ten by which to multiply it.
pub(super) fn digits(value: f64) -> (u64, i32) {
    const IMPLICIT_BIT: u64 = 1 << 52;
    let (field, stored) = ((value.to_bits() >> 52) as i32, value.to_bits() % IMPLICIT_BIT);
    let (mantissa, exponent) = if field == 0 { (stored, -1074) } else { (stored + IMPLICIT_BIT, field - 1075) };
    // Every number between the midpoints to the two neighbouring doubles parses to `value`. Below a power of two the
    // neighbour is half as far away.
    let shift = mantissa.leading_zeros();
    let (exact, half_gap) = (mantissa << shift, 1 << (shift - 1));
    let lower = exact - if mantissa == IMPLICIT_BIT { half_gap / 2 } else { half_gap };
    let (power, scale, fraction_bits) = scale_for(exponent - shift as i32);
    let scaled = |number: u64| ((u128::from(number) * u128::from(scale) + (1 << 63)) >> 64) as u64;
    // Narrow the interval by the possible error of the multiplication.
    let upper = scaled(exact + half_gap) - 1;
    let (digits, last_place) = generate(upper, upper - (scaled(lower) + 1), upper - scaled(exact), fraction_bits);
    (digits, last_place - power)
}

/// Chooses the smallest power of ten that scales a 64-bit number with this binary exponent to `FRACTION_BITS`. Returns
/// the decimal exponent, the power's leading bits, and the number of fraction bits in the high half of the product.
fn scale_for(exponent: i32) -> (i32, u64, u32) {
    // 217706/65536 approximates log2(10), and 1233/4096 approximates log10(2).
    let fraction_bits = |power: i32| -(exponent + ((power * 217_706) >> 16) + 1);
    let mut index = (((-(exponent + 64) * 1233) >> 12) - FIRST_POWER) / POWER_STEP;
    while fraction_bits(FIRST_POWER + POWER_STEP * index) > *FRACTION_BITS.end() {
        index += 1;
    }
    let power = FIRST_POWER + POWER_STEP * index;
    debug_assert!(FRACTION_BITS.contains(&fraction_bits(power)));
    (power, POWERS[index as usize], fraction_bits(power) as u32)
}

/// Takes digits of the fixed-point number `upper` until the remainder is within `width`. Then lowers the last digit
/// while that approaches the value, which is `distance` below `upper`. Returns the digits and the last one's exponent.
fn generate(upper: u64, width: u64, distance: u64, fraction_bits: u32) -> (u64, i32) {
    let (mut width, mut distance) = (u128::from(width), u128::from(distance));
    let mut place = (upper >> fraction_bits).ilog10() as i32;
    let (mut digits, mut remainder, mut unit) = (0, upper, 10u64.pow(place as u32) << fraction_bits);
    loop {
        digits = digits * 10 + remainder / unit;
        remainder %= unit;
        if u128::from(remainder) < width + u128::from(place >= 0) {
            break;
        }
        if place > 0 {
            unit /= 10;
        } else {
            (remainder, width, distance) = (remainder * 10, width * 10, distance * 10);
        }
        place -= 1;
    }
    let (mut remainder, unit) = (u128::from(remainder), u128::from(unit));
    while remainder + unit <= width && 2 * remainder + unit < 2 * distance {
        digits -= 1;
        remainder += unit;
    }
    (digits, place)
}
