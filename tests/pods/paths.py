"""Where the programs under test are."""

import os
import pathlib

VAULTDB = pathlib.Path(os.environ["TEST_VAULTDB"])
PROGRAMS = pathlib.Path(os.environ["TEST_PROGRAMS"])
KUBELET = pathlib.Path(os.environ["TEST_KUBELET"])
ETCD = pathlib.Path(os.environ["TEST_ETCD"])
SEAWEEDFS = pathlib.Path(os.environ["TEST_SEAWEEDFS"])
CNI = pathlib.Path(os.environ["TEST_CNI"]).parent / "lib/cni"
HERE = pathlib.Path(__file__).parent
ROOT = HERE.parents[1]
