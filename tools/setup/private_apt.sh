# Sourced by the scripts that unpack a Debian for QEMU. It needs no root, and installs nothing on this machine.
# usage: private_apt FOLDER ARCHITECTURE SUITE...    afterwards `apt` and `apt_cache` use lists of their own in FOLDER
private_apt() {
    local folder=$1 architecture=$2 mirror keyring
    shift 2
    mkdir -p "$folder"/{lists,archives}/partial
    touch "$folder/status" # nothing is installed, so apt fetches all that a package needs
    mirror=$(.venv/bin/python -c "from omcore.setup.local.criu.mirror import find_mirror; print(find_mirror())")
    keyring=$(ls /usr/share/keyrings/debian-archive-keyring.* | head -1)
    printf "deb [signed-by=$keyring] $mirror %s main\n" "$@" >"$folder/sources.list"
    apt_options=(
        -o APT::Architecture="$architecture" -o APT::Architectures="$architecture" -o APT::Default-Release="$1"
        -o APT::Sandbox::User=root -o APT::Install-Recommends=0 -o APT::Keep-Downloaded-Packages=1
        -o Binary::apt-get::APT::Keep-Downloaded-Packages=1 -o Acquire::Languages=none -o Debug::NoLocking=1
        -o Dir::Etc::sourcelist="$folder/sources.list" -o Dir::Etc::sourceparts=/dev/null
        -o Dir::Etc::preferencesparts=/dev/null -o Dir::State::lists="$folder/lists"
        -o Dir::State::status="$folder/status" -o Dir::Cache="$folder"
    )
    apt update
}

apt() { apt-get -qq -y "${apt_options[@]}" "$@" </dev/null; }

apt_cache() { apt-cache "${apt_options[@]}" "$@"; }
