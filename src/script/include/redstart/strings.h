/* Compiled into lstring.c: finds a recently used string without computing its hash.
 *
 * Lua's hash takes about ten instructions per byte. It cannot be replaced, because it decides the order of `pairs` and
 * of `cjson.encode`. Scripts mostly see the same key names and field names again, so a small table maps a cheap
 * fingerprint to the last hash that belonged to it. The entry is only a hint at which bucket to search. It refers to no
 * object, so all Lua states share the table, and the garbage collector need not know it.
 */

#include <stdint.h>
#include <string.h>

#include "lstring.h"

#define REDSTART_HINT_BITS 10

/* Each entry has 32 bits of a fingerprint, followed by Lua's hash. */
static uint64_t redstart_hints[1 << REDSTART_HINT_BITS];

REDSTART_INLINE TString *redstart_intern(lua_State *L, const char *bytes, size_t len);

REDSTART_INLINE uint64_t redstart_mix(uint64_t sum, const char *bytes) {
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    return ((sum >> 32 | sum << 32) ^ word) * 0x9e3779b97f4a7c15;
}

TString *luaS_newlstr(lua_State *L, const char *bytes, size_t len) {
    if (len < 8) return redstart_intern(L, bytes, len);
    uint64_t print = redstart_mix(redstart_mix(redstart_mix(len, bytes), bytes + len / 2 - 4), bytes + len - 8);
    uint64_t *entry = &redstart_hints[print >> (64 - REDSTART_HINT_BITS)];
    uint64_t hint = __atomic_load_n(entry, __ATOMIC_RELAXED), tag = print >> 22 << 32;
    if ((hint ^ tag) >> 32 == 0) {
        GCObject *object = G(L)->strt.hash[lmod((uint32_t)hint, G(L)->strt.size)];
        while (object != NULL && object->ts.tsv.hash != (uint32_t)hint) object = object->gch.next;
        /* Lua's function handles a string that awaits collection, and strings with equal hashes. */
        if (object != NULL && object->ts.tsv.len == len && !isdead(G(L), object)
            && memcmp(getstr(&object->ts), bytes, len) == 0) {
            return &object->ts;
        }
    }
    TString *string = redstart_intern(L, bytes, len);
    __atomic_store_n(entry, tag | string->tsv.hash, __ATOMIC_RELAXED);
    return string;
}

/* Renames the definition in lstring.c. */
#define luaS_newlstr redstart_intern
