"""Runs deploy/systemd/kvstore.service under systemd, as the first process of a nested container."""

import socket
import subprocess
from pathlib import Path

from tests.system.deploy.scenarios import manual
from tests.system.deploy.scenarios.commands import expect_failure, shell, wait_until
from tests.system.harness import ROOT

CONTAINER = Path("/run/container")
UNITS = CONTAINER / "units"
# systemd's default limit is five starts.
FAILED_STARTS = 11


def prepare_root() -> None:
    """Creates a root file system in which systemd finds only the unit, and cannot change the machine."""
    shell(f"""
        mkdir {CONTAINER}; mount -t tmpfs -o mode=755 none {CONTAINER}; cd {CONTAINER}
        mkdir -p usr etc/kvstore proc sys dev run tmp var/tmp srv/backups units/kvstore.service.d old
        ln -s usr/{{bin,sbin,lib,lib64}} .
        mount --bind -o ro /usr usr
        mount -t tmpfs -o mode=755 none usr/local/bin; cp ~/binary usr/local/bin/kvstore
        mount --rbind /sys sys; mount -o remount,bind,ro sys
        mount -t tmpfs -o mode=755 none dev; cp -a /dev/{{null,zero,full,random,urandom,tty}} dev; ln -s pts/ptmx dev

        printf '%s\\n' root:x:0:0::/:/bin/sh kvstore:x:999:999::/:/bin/false >etc/passwd
        printf '%s\\n' root:x:0: kvstore:x:999: >etc/group
        chown 999 srv/backups
        cp /etc/login.defs etc
        cp {ROOT}/deploy/systemd/kvstore.service units
        printf '%s\\n' [Service] StandardOutput=append:/node.log >units/kvstore.service.d/log.conf
        echo 'kvstore.backup.url: /srv/backups' >etc/kvstore/application.yml
        for target in default sysinit basic; do echo '[Unit]' >units/$target.target; done
    """)


def boot() -> str:
    """Starts systemd, and returns the prefix that runs a command in its container."""
    script = f"""
        cd {CONTAINER}; mount -t proc none proc; mount --bind -o ro proc/sys proc/sys
        pivot_root . old; umount -l /old
        exec env -i container=other SYSTEMD_UNIT_PATH=/units SYSTEMD_GENERATOR_PATH=/none /lib/systemd/systemd --default-standard-output=null
    """
    parent = subprocess.Popen(["unshare", "--mount", "--pid", "--fork", "bash", "-ec", script])
    pid = wait_until("systemd has started", lambda: shell(f"pgrep --parent {parent.pid} --exact systemd"))

    enter = f"nsenter --target {pid} --mount --pid env -i PATH=/usr/local/bin:/usr/bin"
    wait_until("systemd is ready", lambda: shell(f"{enter} systemctl is-active default.target"))
    return enter


def systemd() -> None:
    """The unit outlasts a busy port, and the remedy for a read-only backup directory works."""
    prepare_root()
    enter = boot()

    with socket.create_server(("127.0.0.1", 8080)):
        shell(f"{enter} systemctl start --no-block kvstore")
        restarts = f"{enter} systemctl show --value --property NRestarts kvstore"
        wait_until("the unit has retried", lambda: int(shell(restarts)) >= FAILED_STARTS)
    assert "in use" in (CONTAINER / "node.log").read_text()
    wait_until("the node serves", lambda: shell(f"{enter} kvstore put a 1"))

    schedule = f"{enter} kvstore backup schedule --every 1h"
    expect_failure(schedule, "ReadWritePaths=")

    (UNITS / "kvstore.service.d/override.conf").write_text(manual.blocks("installation.md", "systemd", "ini")[0])
    shell(f"{enter} systemctl daemon-reload; {enter} systemctl restart kvstore; {schedule}")
    wait_until("a backup is complete", lambda: shell(f"{enter} kvstore backup verify /srv/backups 2>&1"))
