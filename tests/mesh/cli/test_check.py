"""``gossamer up --check``. It prepares its process for a node, so each run is a process of its own."""

from __future__ import annotations

import json
import os
import tomllib
from pathlib import Path

import pytest

from gossamer.mesh.base.urls.url import hide_passwords
from gossamer.mesh.trust.admin_key import AdminKey
from tests.mesh.cli.nodes import Nodes
from tests.mesh.cli.test_up import process


def test_the_printed_file_configures_the_same_node(tmp_path: Path) -> None:
    home = Nodes(tmp_path).home
    (tmp_path / "given.toml").write_text("name = 'ann'\ngrace = 1\n[state]\nblob_bytes_max = '1KiB'")
    options = ("--config", str(tmp_path / "given.toml"), "--profile=quiet", "--archive=off")
    printed = process(home | {"GOSSAMER_GRACE": "2"}, "up", "--check", *options).stdout
    values = tomllib.loads(printed)
    assert (values["name"], values["grace"], values["state"]["blob_bytes_max"]) == ("ann", 2, 1024)
    assert values["data"] == str(tmp_path / "state/gossamer/default/ann")
    assert "grace = 2.0  # GOSSAMER_GRACE\n" in printed
    (tmp_path / "printed.toml").write_text(printed, encoding="utf-8")
    again = process(home, "up", "--check", "--config", str(tmp_path / "printed.toml"))
    assert tomllib.loads(again.stdout) == values
    assert not (tmp_path / "state").exists()


def test_it_prints_no_invitation(tmp_path: Path) -> None:
    key, _ = AdminKey.create("shop", os.urandom)
    invite = key.invite("till", "writer", 0, os.urandom).text
    done = process(Nodes(tmp_path).home | {"GOSSAMER_INVITE": invite}, "up", "--check", "--json")
    values = json.loads(done.stdout)
    assert (values["name"], values["mesh"], values["invite"]) == ("till", "shop", "***")


@pytest.mark.parametrize(
    "url",
    ["redis://:hunter2@a", "postgresql://u:hunter2@a/b?x=1", "amqp://a?password=hunter2", "consul://a?token=hunter2"],
)
def test_it_prints_no_password(url: str) -> None:
    assert hide_passwords(url) == url.replace("hunter2", "***")


@pytest.mark.parametrize("wrong", ["--listen=0.0.0.0:1", "--web=8088", "--secret-file=absent", "--restore=absent"])
def test_it_refuses_what_a_start_would(tmp_path: Path, wrong: str) -> None:
    done = process(Nodes(tmp_path).home, "up", "--check", wrong)
    assert done.returncode and not done.stdout and len(done.stderr.splitlines()) == 1, done


@pytest.mark.parametrize("password", ["hun?ter", "?hunter", "hun?x=ter", "a/hun?ter", "a@hun?ter", "hun?token=a@ter"])
def test_it_prints_no_password_that_has_a_question_mark(password: str) -> None:
    assert hide_passwords(f"redis://u:{password}@a?token=hunter") == "redis://u:***"


def test_it_prints_an_option_that_has_an_at_sign() -> None:
    assert hide_passwords("amqp://u:hunter@a:1?queue=b@c&token=hun@ter") == "amqp://u:***@a:1?queue=b@c&token=***"
