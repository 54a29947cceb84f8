/* Compiled into lapi.c: fast paths for lists, and the functions that `internals.rs` declares and describes. */

#include "lgc.h"
#include "lstate.h"
#include "ltable.h"

REDSTART_INLINE const TValue *redstart_get_index(Table *table, int index) {
    return (unsigned)index - 1 < (unsigned)table->sizearray ? &table->array[index - 1] : luaH_getnum(table, index);
}

REDSTART_INLINE TValue *redstart_set_index(lua_State *L, Table *table, int index) {
    return (unsigned)index - 1 < (unsigned)table->sizearray ? &table->array[index - 1] : luaH_setnum(L, table, index);
}

#define luaH_getnum redstart_get_index
#define luaH_setnum redstart_set_index

size_t redstart_heap_size(lua_State *L) {
    return G(L)->totalbytes;
}

void redstart_postpone_gc(lua_State *L, size_t heap_size) {
    if (G(L)->gcstate == GCSpause && G(L)->GCthreshold < heap_size) G(L)->GCthreshold = heap_size;
}

const char *redstart_string_at(lua_State *L, int index, size_t *len) {
    const TValue *value = L->base + (index - 1);
    if (!ttisstring(value)) return NULL;
    *len = tsvalue(value)->len;
    return svalue(value);
}

int redstart_plain_array_size(lua_State *L) {
    if (!ttistable(L->top - 1)) return -1;
    const Table *table = hvalue(L->top - 1);
    /* A table without a hash part has one shared node, which never has a key. */
    int has_hash_part = table->lsizenode > 0 || !ttisnil(gkey(table->node));
    return has_hash_part || table->metatable != NULL ? -1 : table->sizearray;
}

int redstart_mark_proxy(lua_State *L) {
    if (L->top == L->base || !ttistable(L->base)) return 0;
    Table *proxy = hvalue(L->base), *metatable = proxy->metatable;
    if (metatable != NULL && metatable->sizearray > 0 && ttistable(metatable->array)) proxy->marked |= REDSTART_PROXY;
    return 0;
}
