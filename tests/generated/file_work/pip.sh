# Builds a package, installs it into a new environment, upgrades it and runs it.  Nothing is downloaded.
export PIP_CONFIG_FILE=/dev/null PIP_NO_INDEX=1 PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
export SOURCE_DATE_EPOCH=1700000000
/usr/bin/python3 -m venv --without-pip --system-site-packages env
pip() { env/bin/python "$(echo /usr/share/python-wheels/pip-*.whl)/pip" -q "$@"; }
mkdir -p source/sample
for n in $(seq 20); do echo "VALUE = $n" >"source/sample/m$n.py"; done
for version in 1 2; do
    printf '[project]\nname = "sample"\nversion = "%s"\nscripts = {sample = "sample:main"}\n' "$version" >source/pyproject.toml
    printf 'def main():\n    from sample import m20\n    print(%s * m20.VALUE)\n' "$version" >source/sample/__init__.py
    rm -rf source/build "source/sample/m$version.py"
    pip install --no-build-isolation ./source
    env/bin/sample
done
