# Source this file. Its functions read packaging/programs, the list of installed programs.

# programs: prints the built programs, each with the option that prints its usage.
programs() { awk -F ' *[|] *' '!/^#/ && $2 !~ /^=/ { print $1, $2 }' "$root/packaging/programs"; }

# other_names: prints the aliases (symbolic links), each with its target program.
other_names() { awk -F ' *[|] *' '!/^#/ && $2 ~ /^=/ { print $1, substr($2, 2) }' "$root/packaging/programs"; }

# summary PROGRAM: prints the program's description.
summary() { awk -F ' *[|] *' -v name="$1" '$1 == name { print $3 }' "$root/packaging/programs"; }

# reported_commit: reads the output of `redis-server --version`, and prints its commit as scripts/source-commit does.
reported_commit() { sed -n -e 's/.* sha=\([^:]*\):0 .*/\1/p' -e 's/.* sha=\([^:]*\):1 .*/\1-dirty/p'; }
