/* What Lua's own sources are compiled with: `.cargo/config.toml` names this file as their LUA_USER_H.
 *
 * Duty: whole numbers become text without sprintf, which is most of what `"key:" .. i` costs; the loop that runs
 * instructions is aligned, and finds fields and elements of tables without a call.
 * Invariant: only speed depends on this file, as not every build reads it.
 * Cargo does not see a change here: `cargo clean -p mlua-sys` after one, with `--release` too.
 */

#include <stdio.h>

/* Else the loop that runs instructions takes up to 30% longer, depending on where the linker puts it. */
#if defined(lvm_c) && defined(__x86_64__) && defined(__GNUC__) && !defined(__clang__)
#pragma GCC optimize("align-jumps=32", "align-loops=64")
#endif

/* A library lies behind two empty tables that guard it (sandbox.lua), so `bit.band` is six searches. */
#if defined(lvm_c)
/* lua.h has these behind the place where it includes this file, and the two headers need them. */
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

/* Where there is none, Lua's own function remembers that. */
static inline const TValue *redstart_metamethod(Table *metatable, TMS event, TString *name) {
    const TValue *found = redstart_field(metatable, name);
    return ttisnil(found) ? luaT_gettm(metatable, event, name) : found;
}

#define luaH_get redstart_get
#define luaT_gettm redstart_metamethod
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
