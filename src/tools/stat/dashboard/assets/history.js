// The values of the last hour, and how those of several servers are combined.

const AGE_MAX_S = 3600;

export class History {
  // Each round has a Unix `time`, a map from a server's name to its values, and the `coverage` of the "masters" and of
  // all "servers": how many were measured, how many are monitored, and how many exist.
  rounds = [];
  lastMs = 0;

  // Appends rounds as redis-stat sends them: each server has an array of values in the order of `series`.
  append(rounds, { series, interval }) {
    const named = values => Object.fromEntries(series.map((name, index) => [name, values[index]]));
    for (const { ms, servers, coverage } of rounds.filter(round => round.ms > this.lastMs)) {
      const entries = Object.entries(servers).map(([server, values]) => [server, named(values)]);
      // An empty round interrupts the lines where redis-stat has not sampled. A round may be late by its timeout.
      if (this.lastMs && ms - this.lastMs > 1500 * (interval + 1)) {
        this.rounds.push({ time: this.lastMs / 1000 + interval, servers: new Map() });
      }
      this.rounds.push({ time: ms / 1000, servers: new Map(entries), coverage });
      this.lastMs = ms;
    }
    this.rounds = this.since(this.lastMs / 1000 - AGE_MAX_S);
  }

  since(time) {
    return this.rounds.filter(round => round.time >= time);
  }

  get latest() {
    return this.rounds.at(-1).servers;
  }
}

// Says which of the "masters" or "servers" the totals of a round include. Returns null if they include all or none.
export function shortfall({ servers, coverage }, kind) {
  if (!servers.size) return null;
  const [measured, , existing] = coverage[kind];
  if (measured === existing) return null;
  const isReplica = kind === "masters" && ![...servers.values()].some(server => server.master);
  return isReplica ? "one replica" : `${measured} of ${existing} ${kind}`;
}

// Returns true if the totals of a round lack a monitored server. A restarted server has no rates for one round.
export function isIncomplete({ servers, coverage }, kind) {
  if (!servers.size) return false;
  const [measured, monitored] = coverage[kind];
  const withRates = [...servers.values()].filter(server => server.commands !== null).length;
  return measured < monitored || (kind === "servers" && withRates > 0 && withRates < servers.size);
}

// Each function below takes the values of some servers in one round, and returns null if nothing was measured.

const combine = (name, operation) => servers => {
  const known = servers.map(server => server[name]).filter(value => typeof value === "number");
  return known.length ? known.reduce((a, b) => operation(a, b)) : null;
};

export const total = name => combine(name, (a, b) => a + b);
export const highest = name => combine(name, Math.max);

// Replicas hold copies, so sizes count only the masters. If no master answers, the largest replica counts instead.
export function originals(servers) {
  const masters = servers.filter(server => server.master);
  return masters.length ? masters : [...servers].sort((a, b) => b.memory - a.memory).slice(0, 1);
}

export const memory = servers => total("memory")(originals(servers));

// Counts each write once, although the replicas execute it again.
export function commands(servers) {
  const counted = originals(servers);
  const own = server => Math.max(0, server.commands - (counted.includes(server) ? 0 : server.replicated));
  const known = servers.filter(server => typeof server.commands === "number");
  return known.length ? known.reduce((sum, server) => sum + own(server), 0) : null;
}

// Divides the totals of the servers that report both values. An average of the ratios would be dominated by servers
// that hold almost no data.
export const ratio = (dividend, divisor) => servers => {
  const known = servers.filter(server => typeof server[dividend] === "number" && server[divisor] > 0);
  return known.length ? total(dividend)(known) / total(divisor)(known) : null;
};

// One server without a limit makes the total unlimited.
export function maxmemory(servers) {
  return originals(servers).every(server => server.maxmemory) ? total("maxmemory")(originals(servers)) : null;
}

export function hitRate(servers) {
  const hits = total("hits")(servers),
    lookups = hits + total("misses")(servers);
  return lookups ? (100 * hits) / lookups : null;
}
