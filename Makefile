# The familiar commands of a Redis source tree, as a thin wrapper around Cargo. See BUILD.md.

PREFIX ?= /usr/local
CARGO ?= cargo
BUILD_PROFILE ?= release
CARGO_TARGET_DIR ?= target
BIN_DIR ?= $(CARGO_TARGET_DIR)/$(patsubst dev,debug,$(BUILD_PROFILE))

# jemalloc is built by a separate make, which must not inherit this one's variables.
RUN_CARGO = env -u MAKEFLAGS -u MFLAGS -u MAKELEVEL -u PREFIX -u DESTDIR $(CARGO)
BUILD = REDSTART_GIT_SHA1=$$(scripts/source-commit) $(RUN_CARGO) build --profile $(BUILD_PROFILE)
# Prints each installed name and the program that it runs.
NAMES = root=. && . packaging/programs.sh && { programs | awk '{ print $$1, $$1 }'; other_names; }

.PHONY: all test install clean

# Instructions written for Redis expect the programs and redis.conf in src/ or, for old releases, here.
all:
	$(BUILD)
	@bin=$$(cd "$(BIN_DIR)" && pwd) && for dir in . src; do \
		$(NAMES) | while read -r name program; do ln -sf "$$bin/$$program" "$$dir/$$name" || exit 1; done || exit 1; \
		[ -e "$$dir/redis.conf" ] || cp conf/redis.conf "$$dir/redis.conf" || exit 1; \
	done
	@echo "The programs and redis.conf are in this directory and in src/. Next: make test, make install"

test:
	$(RUN_CARGO) test

# Builds only when the server is missing or older than its sources, because Cargo is usually not on sudo's PATH.
$(BIN_DIR)/redis-server: Cargo.toml Cargo.lock $(shell find src -name '*.rs' -o -name Cargo.toml)
	$(BUILD)

install: $(BIN_DIR)/redis-server
	BIN_DIR="$(BIN_DIR)" scripts/install.sh --programs-only "$(DESTDIR)$(PREFIX)"

# The copies of redis.conf are kept, because they may have been edited.
clean:
	$(RUN_CARGO) clean
	@$(NAMES) | while read -r name _; do rm -f "$$name" "src/$$name"; done
