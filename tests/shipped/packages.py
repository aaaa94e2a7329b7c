"""Makes the packages and the archive that the scenes install. This happens outside the sandbox, because it may need cargo."""

import debian

RELEASE = "1d40858f"


def make(scene, given, folder):
    """The files that the scene needs, beside the given ones."""
    made = {}
    if scene == "guide" and "FENCEGATE_ARCHIVE" not in given:
        made["FENCEGATE_ARCHIVE"] = pack(debian.CHECKOUT / "packaging/archive", given["FENCEGATE_BIN"], folder / "new")
    if scene == "package":
        made["FENCEGATE_OLD_DEB"] = pack(source_of_release(folder) / "packaging/deb", given["FENCEGATE_OLD"], folder / "old")
    if scene == "package" and "FENCEGATE_DEB" not in given:
        made["FENCEGATE_DEB"] = pack(debian.CHECKOUT / "packaging/deb", given["FENCEGATE_BIN"], folder / "new")
    return made


def pack(script, program, folder):
    return debian.run("env", f"CARGO_TARGET_DIR={folder}", "DPKG_DEB_COMPRESSOR_TYPE=none", script, program).strip()


def source_of_release(folder):
    source = folder / "source"
    source.mkdir()
    debian.run("git", "-C", debian.CHECKOUT, "archive", f"--output={source}.tar", RELEASE)
    debian.run("tar", "-xf", f"{source}.tar", "-C", source)
    return source
