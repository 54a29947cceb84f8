# shellcheck shell=bash
# Source this file. Its functions put the manual into a package, and must run in the top directory.

# copy_manual DIRECTORY: copies the pages of the manual and the files that they link to.
copy_manual() {
    cp -r --parents {README,BUILD,CHANGELOG,CONTRIBUTING,SECURITY}.md LICENSE conf docs packaging/kubernetes.yaml \
        scripts/README.md tests/commands/FORMAT.md "$1"
}

# add_book DIRECTORY: builds the HTML manual in DIRECTORY/html. A missing mdBook is an error only with
# REDSTART_ALL_TESTS=1.
add_book() {
    local status=0
    scripts/build-book "$1/html" || status=$?
    [ $status = 77 ] || return $status
    [ -z "${REDSTART_ALL_TESTS:-}" ] || return 1
    echo "package: warning: the package will contain the manual only as Markdown" >&2
}
