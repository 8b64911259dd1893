# `make` lists the targets. Rust must be installed; other dependencies are installed or named if they are missing.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# The development build is shared with the tests, plain cargo and editors. The release is for production and for measurements.
# VAULTDB_BINARY replaces both. A recipe that starts a node unsets it, because the node would take it for a misspelled setting.
BINARY := $(or $(VAULTDB_BINARY),$(or $(CARGO_TARGET_DIR),target)/debug/vaultdb)
RELEASE_BINARY := $(or $(VAULTDB_BINARY),$(or $(CARGO_TARGET_DIR),target)/release/vaultdb)
BUILD_BINARY := $(if $(VAULTDB_BINARY),given-binary,build-dev)
BUILD_RELEASE_BINARY := $(if $(VAULTDB_BINARY),given-binary,build)
COMPOSE = $(shell docker compose version >/dev/null 2>&1 && echo docker compose || echo docker-compose)

# For `make run`.
NODE_ID ?= node0
DATA_DIR ?= ./data/$(NODE_ID)

.PHONY: help
help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: install-deps
install-deps: ## Install missing build dependencies (a C++ compiler, libclang)
	@scripts/install-deps.sh

.PHONY: build
build: install-deps ## Build the optimized binary, target/release/vaultdb
	@scripts/cached-dependencies.sh restore release >/dev/null
	@cargo build --release --locked --bin vaultdb

.PHONY: build-pgo
build-pgo: ## Build target/pgo/vaultdb with profile-guided optimization, as for a release
	@scripts/build-pgo.sh

.PHONY: build-dev
build-dev: install-deps
	@[ -e "$(BINARY)" ] || echo "The first build takes 5 to 12 minutes on two cores. Later builds compile only what has changed."
	@scripts/cached-dependencies.sh restore debug >/dev/null
	@cargo build --locked --bin vaultdb

.PHONY: given-binary
given-binary:
	@[ -f "$(VAULTDB_BINARY)" ] && [ -x "$(VAULTDB_BINARY)" ] || \
		{ echo "VAULTDB_BINARY=$(VAULTDB_BINARY) is not an executable file. Correct the path, or unset the variable to build one." >&2; exit 1; }

.PHONY: clean-cache
clean-cache: ## Empty ~/.cache/vaultdb: compiled dependencies and the programs of the tests
	@rm -rf "$${XDG_CACHE_HOME:-$$HOME/.cache}/vaultdb"

.PHONY: run
run: $(BUILD_BINARY) ## Build and start one node (NODE_ID=node0 DATA_DIR=./data/node0 FLAGS=...)
	@unset VAULTDB_BINARY; exec "$$(realpath "$(BINARY)")" -id "$(NODE_ID)" $(FLAGS) "$(DATA_DIR)"

.PHONY: dev
dev: $(BUILD_BINARY) ## Build and start five nodes with temporary data (NODES=5)
	@unset VAULTDB_BINARY; exec "$$(realpath "$(BINARY)")" dev --nodes $(or $(NODES),5)

.PHONY: demo
demo: $(BUILD_BINARY) ## Inject faults into five nodes under load and check that no write is lost, 5 minutes (ARGS=--fast: 2)
	@scripts/install-deps.sh --containers
	@scripts/demo.sh $(ARGS)

.PHONY: quick
quick: ## Check formatting and lints, run the unit tests: before every commit
	@scripts/install-deps.sh --python
	@cargo fmt --all --check
	@scripts/lint.sh
	@cargo clippy --workspace --all-targets --locked -- -D warnings
	@cargo test --workspace --locked --lib --bins

.PHONY: test
test: install-deps ## Run the main tests, which need only the compilers
	@scripts/test.sh $@

.PHONY: test-more
test-more: install-deps ## Run the rest of CI: lints, unit tests, faults, etcd, Kubernetes (STEPS="unit etcd")
	@scripts/test.sh $@

.PHONY: release-check
release-check: install-deps ## Run the long tests, nightly and before a release (STEPS="pods demo")
	@scripts/test.sh $@

.PHONY: etcd-suite
etcd-suite: $(BUILD_BINARY) ## Run etcd's own integration tests on VaultDB (ARGS="--only REGEX")
	@scripts/install-deps.sh --kubernetes
	@VAULTDB_BINARY="$(BINARY)" tests/peer_suites/run.sh etcd $(ARGS)

.PHONY: fix
fix: install-deps ## Format the code and apply clippy's suggestions
	@cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	@cargo fmt --all

.PHONY: bench
bench: NAME := summary
bench: ## Run a benchmark, by default the comparison with etcd (NAME=... ARGS=...; scripts/bench.sh lists them)
	@scripts/bench.sh "$(NAME)" $(ARGS)

.PHONY: simulate
simulate: install-deps ## Simulate clusters with new seeds (DURATION=5m SEED=...)
	@DURATION="$(DURATION)" SEED="$(SEED)" scripts/simulate.sh

.PHONY: fuzz
fuzz: install-deps ## Fuzz the readers of the Raft log, etcd's files and HTTP/2 headers (FUZZ_SECONDS=300)
	@scripts/fuzz.sh $(FUZZ_SECONDS)

.PHONY: screenshots
screenshots: $(BUILD_RELEASE_BINARY) ## Create the screenshots in docs/images from a cluster of the release build, 4 minutes
	@scripts/install-deps.sh --test-more
	@unset VAULTDB_BINARY; SCREENSHOT_BINARY="$$(realpath "$(RELEASE_BINARY)")" scripts/screenshots.sh

.PHONY: demo-svg
demo-svg: $(BUILD_RELEASE_BINARY) ## Record a run of the demo as docs/images/demo.svg, 2 minutes
	@scripts/install-deps.sh --containers
	@VAULTDB_BINARY="$(RELEASE_BINARY)" scripts/demo-svg.sh $(ARGS)

.PHONY: dist
dist: $(BUILD_RELEASE_BINARY) ## Build a tar.gz, a Debian package, two container images and the clients in dist/ (VAULTDB_BINARY=...)
	@scripts/install-deps.sh --dist
	@scripts/dist.sh

.PHONY: dist-test
dist-test: $(BUILD_RELEASE_BINARY) ## Test the packages in containers
	@scripts/install-deps.sh --dist
	@deploy/tests/run.sh

.PHONY: pods-test
pods-test: $(BUILD_BINARY) ## Run all tests with real kubelets; needs root and cgroups of version 1 (ARGS=...)
	@scripts/install-deps.sh --kubernetes
	@VAULTDB_BINARY="$(BINARY)" tests/pods/run.sh $(ARGS)

.PHONY: compose-up
compose-up: ## Start five nodes in containers, HTTP on localhost:11000 to 11004
	@images="$$(docker images --quiet "$${COMPOSE_IMAGE:-vaultdb:local}")" && if [ -z "$$images" ]; then \
		echo "The first build of the image takes 10 to 30 minutes on two cores. Later builds reuse its dependencies."; fi
	@$(COMPOSE) up -d --build

.PHONY: compose-down
compose-down: ## Stop the containers and keep their data (docker compose down -v deletes it)
	@$(COMPOSE) down

.PHONY: compose-test
compose-test: $(BUILD_BINARY) ## Test docker-compose.yml in containers (ARGS=--full)
	@scripts/install-deps.sh --containers
	@VAULTDB_BINARY="$(BINARY)" tests/compose/run.sh $(ARGS)

.PHONY: memory-test
memory-test: $(BUILD_RELEASE_BINARY) ## Put large loads on nodes in containers with 256 and 512 MiB (ARGS=...)
	@scripts/install-deps.sh --containers
	@VAULTDB_BINARY="$(RELEASE_BINARY)" tests/faults/run.sh memory --full $(ARGS)
