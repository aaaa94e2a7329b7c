"""Gives java_items.py each kind of change in a tiny jar. A case is a type T, where «old¦new» marks the change."""

import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from java_items import facts

BREAKS = [
    "«public¦» class T {}",
    "public «¦final» class T {}",
    "public «¦abstract» class T {}",
    "public class T extends «RuntimeException¦Exception» {}",
    "public class T «implements Cloneable¦» {}",
    "public class T { «¦public T(int a) {}» }",
    "public class T { «protected¦» void a() {} }",
    "public class T { public void a() «¦throws Exception» {} }",
    "public class T { public java.util.List<«String¦Long»> a; }",
    "public class T { public static final int A = «1¦2»; }",
    "public class T { public enum U { A «¦, B» } }",
    "public enum T { «A, B¦B, A» }",
    "public record T(int a «¦, int b») { «¦public T(int a) { this(a, 0); }» }",
    "public interface T { void a(); «¦void a(int b);» }",
    "public interface T «¦extends Runnable» {}",
]
ADDITIONS = [
    "public «final¦» class T { «¦public void a() {}» }",
    "public class T implements Cloneable «¦, java.io.Serializable» {}",
    "public class T { «private int a;¦» public «¦synchronized» void b() {} }",
    "public interface T { void a(); «¦default void b() {}» }",
    "class T { «public class U {}¦» }",
]
PROPERTIES = 'class T { String a = "fencegate.kept"; String b = "fencegate.«old¦new»-name"; }'


def facts_of(side):
    with tempfile.TemporaryDirectory() as folder:
        for number, case in enumerate([*BREAKS, *ADDITIONS, PROPERTIES]):
            source = re.sub("«(?P<old>.*?)¦(?P<new>.*?)»", rf"\g<{side}>", case)
            Path(folder, f"T{number}.java").write_text(re.sub(r"\bT\b", f"T{number}", source))
        subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-d", f"{folder}/classes", *Path(folder).glob("*.java")], check=True)
        return facts(shutil.make_archive(f"{folder}/library", "zip", f"{folder}/classes"))


def main():
    broken = {re.split("[:$]", fact)[0] for fact in facts_of("old") - facts_of("new")}
    expected = {f"T{number}" for number in range(len(BREAKS))} | {"property fencegate.old-name"}
    assert broken == expected, broken ^ expected


if __name__ == "__main__":
    main()
