"""Where the programs under test are."""

import os
import pathlib

VAULTDB = os.environ["TEST_VAULTDB"]
ETCD = os.environ["TEST_ETCD"]
PROGRAMS = pathlib.Path(os.environ["TEST_PROGRAMS"])
ROOT = pathlib.Path(__file__).parents[2]
