# Source this file. Its functions read packaging/programs, the list of installed programs.

# programs: prints the built programs, each with the option that prints its usage.
programs() { awk -F ' *[|] *' '!/^#/ && $2 !~ /^=/ { print $1, $2 }' "$root/packaging/programs"; }

# other_names: prints the aliases (symbolic links), each with its target program.
other_names() { awk -F ' *[|] *' '!/^#/ && $2 ~ /^=/ { print $1, substr($2, 2) }' "$root/packaging/programs"; }

# summary PROGRAM: prints the program's description.
summary() { awk -F ' *[|] *' -v name="$1" '$1 == name { print $3 }' "$root/packaging/programs"; }
