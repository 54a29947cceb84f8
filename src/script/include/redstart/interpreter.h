/* Compiled into lvm.c: fast paths for table lookups and for calls of C functions. */

#include "ldo.h"
#include "ltable.h"
#include "ltm.h"
#include "lvm.h"

/* The call costs as much as the usual lookup. Other files still get a copy, because lvm.h declares it as extern. */
extern inline __attribute__((always_inline)) void luaV_gettable(lua_State *, const TValue *, TValue *, StkId);

REDSTART_INLINE const TValue *redstart_field(const Table *table, const TString *name) {
    Node *node = gnode(table, name->tsv.hash & (sizenode(table) - 1));
    do {
        if (ttisstring(gkey(node)) && (TString *)gcvalue(gkey(node)) == name) return gval(node);
    } while ((node = gnext(node)) != NULL);
    return luaO_nilobject;
}

REDSTART_INLINE const TValue *redstart_slot(Table *table, const TValue *key) {
    if (ttisstring(key)) return redstart_field(table, (TString *)gcvalue(key));
    if (ttisnumber(key) && nvalue(key) >= 1 && nvalue(key) <= table->sizearray) {
        int index = (int)nvalue(key);
        if (index == nvalue(key)) return &table->array[index - 1];
    }
    return luaH_get(table, key);
}

/* Reads through a proxy without looking for `__index`. The caller follows it if the key is missing. */
REDSTART_INLINE const TValue *redstart_get(Table *table, const TValue *key) {
    return redstart_slot(table->marked & REDSTART_PROXY ? hvalue(table->metatable->array) : table, key);
}

/* The caller resets the table's cache of absent metamethods when it stores the value. */
REDSTART_INLINE TValue *redstart_set(lua_State *L, Table *table, const TValue *key) {
    int is_in_array = ttisnumber(key) && nvalue(key) >= 1 && nvalue(key) <= table->sizearray;
    if (is_in_array && nvalue(key) == (int)nvalue(key)) return &table->array[(int)nvalue(key) - 1];
    return luaH_set(L, table, key);
}

/* If the metamethod is absent, calls Lua's own function, which caches the absence. */
REDSTART_INLINE const TValue *redstart_metamethod(Table *metatable, TMS event, TString *name) {
    const TValue *found = redstart_field(metatable, name);
    return ttisnil(found) ? luaT_gettm(metatable, event, name) : found;
}

/* LUA_MASKCALL and LUA_MASKRET, which lua.h defines only after it includes this file. */
#define REDSTART_CALL_HOOKS 3

/* Ends a call whose caller wants exactly one result. */
REDSTART_INLINE int redstart_return(lua_State *L, StkId result) {
    CallInfo *callee = L->ci, *caller = callee - 1;
    if (callee->nresults != 1 || result >= L->top || L->hookmask & REDSTART_CALL_HOOKS) return luaD_poscall(L, result);
    setobjs2s(L, callee->func, result);
    L->top = callee->func + 1;
    L->ci = caller;
    L->base = caller->base;
    L->savedpc = caller->savedpc;
    return 1;
}

/* Calls a C function for which neither the stack nor the array of call frames has to grow. */
REDSTART_INLINE int redstart_call(lua_State *L, StkId function, int wanted) {
    int has_room = L->ci != L->end_ci && L->stack_last - L->top > LUA_MINSTACK;
    if (!iscfunction(function) || !has_room || L->hookmask & REDSTART_CALL_HOOKS) {
        return luaD_precall(L, function, wanted);
    }
    L->ci->savedpc = L->savedpc;
    CallInfo *callee = ++L->ci;
    callee->func = function;
    callee->base = L->base = function + 1;
    callee->top = L->top + LUA_MINSTACK;
    callee->nresults = wanted;
    int results = clvalue(function)->c.f(L);
    if (results < 0) return PCRYIELD;
    redstart_return(L, L->top - results);
    return PCRC;
}

#define luaH_get redstart_get
#define luaH_set redstart_set
#define luaT_gettm redstart_metamethod
#define luaD_precall redstart_call
#define luaD_poscall redstart_return
