/* Optimizations compiled into Lua's sources. `.cargo/config.toml` sets this file as LUA_USER_H.
 *
 * Integers are formatted without sprintf, which dominates the cost of `"key:" .. i`, and parsed without strtod, which
 * dominates that of `tonumber(ARGV[1])`. The interpreter loop is aligned, and its table lookups are inlined.
 * Invariant: this file affects only performance, because not every build includes it.
 * Cargo does not track this file. After a change, run `cargo clean -p mlua-sys`, and again with `--release`.
 */

#include <stdio.h>
#include <stdlib.h>

/* Without alignment the interpreter loop takes up to 30% longer, depending on where the linker places it. */
#if defined(lvm_c) && defined(__x86_64__) && defined(__GNUC__) && !defined(__clang__)
#pragma GCC optimize("align-jumps=32", "align-loops=64")
#endif

/* Libraries are reached through two read-only proxy tables (sandbox.lua), so `bit.band` takes six lookups. */
#if defined(lvm_c)
/* The two headers below need these types, which lua.h defines only after it includes this file. */
typedef LUA_NUMBER lua_Number;
typedef LUA_INTEGER lua_Integer;
#include "ltable.h"
#include "ltm.h"

static inline const TValue *redstart_field(const Table *table, const TString *name) {
    Node *node = gnode(table, name->tsv.hash & (sizenode(table) - 1));
    for (; node != NULL; node = gnext(node)) {
        if (ttisstring(gkey(node)) && (TString *)gcvalue(gkey(node)) == name) return gval(node);
    }
    return luaO_nilobject;
}

static inline const TValue *redstart_get(Table *table, const TValue *key) {
    if (ttisstring(key)) return redstart_field(table, (TString *)gcvalue(key));
    if (ttisnumber(key) && nvalue(key) >= 1 && nvalue(key) <= table->sizearray) {
        int index = (int)nvalue(key);
        if (index == nvalue(key)) return &table->array[index - 1];
    }
    return luaH_get(table, key);
}

/* If the metamethod is absent, calls Lua's own function, which caches the absence. */
static inline const TValue *redstart_metamethod(Table *metatable, TMS event, TString *name) {
    const TValue *found = redstart_field(metatable, name);
    return ttisnil(found) ? luaT_gettm(metatable, event, name) : found;
}

#define luaH_get redstart_get
#define luaT_gettm redstart_metamethod
#endif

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
    if (next == digits || *next != '\0') return strtod(text, end);
    *end = (char *)next;
    return digits == text ? (double)size : -(double)size;
}

#undef lua_str2number
#define lua_str2number redstart_text_to_number
#undef lua_number2str
#define lua_number2str redstart_number_to_text
