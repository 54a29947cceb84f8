/* What Lua's own sources are compiled with: `.cargo/config.toml` names this file as their LUA_USER_H.
 *
 * Duty: whole numbers become text without sprintf, which is most of what `"key:" .. i` costs; the loop that runs
 * instructions is aligned.
 * Invariant: only speed depends on this file, as not every build reads it.
 * Cargo does not see a change here: `cargo clean -p mlua-sys` after one, with `--release` too.
 */

#include <stdio.h>

/* Else the loop that runs instructions takes up to 30% longer, depending on where the linker puts it. */
#if defined(lvm_c) && defined(__x86_64__) && defined(__GNUC__) && !defined(__clang__)
#pragma GCC optimize("align-jumps=32", "align-loops=64")
#endif

static inline void redstart_number_to_text(char *text, double number) {
    double size = number < 0 ? -number : number;
    /* "%.14g" has an exponent from 15 digits on, and tells -0 from 0. */
    if (!(size >= 1 && size < 1e14) || size != (double)(long long)size) {
        sprintf(text, LUA_NUMBER_FMT, number);
        return;
    }
    if (number < 0) *text++ = '-';
    for (long long rest = (long long)size; rest > 0; rest /= 10) text++;
    *text = '\0';
    for (long long rest = (long long)size; rest > 0; rest /= 10) *--text = (char)('0' + rest % 10);
}

#undef lua_number2str
#define lua_number2str redstart_number_to_text
