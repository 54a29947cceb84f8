/* Formats integers without sprintf, which dominates the cost of `"key:" .. i`, and parses integers and short
 * decimal fractions without strtod, which dominates that of `tonumber(ARGV[1])`. */

#include <float.h>
#include <stdio.h>
#include <stdlib.h>

static inline void redstart_number_to_text(char *text, double number) {
    double size = number < 0 ? -number : number;
    /* "%.14g" uses an exponent for 15 or more digits, and distinguishes -0 from 0. */
    if (!(size >= 1 && size < 1e14) || size != (double)(long long)size) {
        sprintf(text, LUA_NUMBER_FMT, number);
        return;
    }
    if (number < 0) *text++ = '-';
    for (long long rest = (long long)size; rest > 0; rest /= 10) text++;
    *text = '\0';
    for (long long rest = (long long)size; rest > 0; rest /= 10) *--text = (char)('0' + rest % 10);
}

static inline double redstart_text_to_number(const char *text, char **end) {
    const char *digits = text + (*text == '-'), *next = digits;
    long long size = 0;
    /* 18 digits cannot overflow, and the conversion to double rounds as strtod does. */
    while (*next >= '0' && *next <= '9' && next - digits < 18) size = size * 10 + (*next++ - '0');
    double number = (double)size;
    /* With up to 15 digits both operands are exact, so the division rounds as strtod does, unless it rounds twice. */
    if (*next == '.' && next != digits && next - digits <= 15 && FLT_EVAL_METHOD == 0) {
        long long scale = 1;
        for (next++; *next >= '0' && *next <= '9' && next - digits <= 15; next++) {
            size = size * 10 + (*next - '0');
            scale *= 10;
        }
        number = (double)size / (double)scale;
    }
    if (next == digits || *next != '\0') return strtod(text, end);
    *end = (char *)next;
    return digits == text ? number : -number;
}

#undef lua_str2number
#define lua_str2number redstart_text_to_number
#undef lua_number2str
#define lua_number2str redstart_number_to_text
