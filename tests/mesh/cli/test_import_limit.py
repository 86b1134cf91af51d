"""``gossamer import`` checks the size of a file before it needs a node."""

from gossamer.mesh.cli.__main__ import run


def test_a_file_beyond_the_limit_is_refused_before_it_is_sent(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.control.requests.export_requests.EXPORT_BYTES_MAX", 10)
    (tmp_path / "shop.json").write_bytes(bytes(11))
    assert run(["import", str(tmp_path / "shop.json"), "--data", str(tmp_path)]) == 2
    assert "an export must be at most" in capsys.readouterr().err
