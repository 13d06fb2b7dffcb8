# scripts/debian.sh is sourced by the scripts that fetch programs for tests and benchmarks. Its
# functions do not need root and do not change the system.

cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
shared=$PWD/.tools/apt # package lists, shared by all scripts

# unavailable NAME REASON reports that a program cannot be provided and exits with status 0. The
# tests that need the program report it again when they run.
unavailable() {
	echo "$1: not available: $2" >&2
	exit 0
}

# libraries DIR prints the library path for packages that were unpacked into DIR.
libraries() { printf '%s:' "$1"/{,usr/}lib/*-linux-*; }

# apt DIR ARGUMENT… runs apt-get with private package lists and caches in DIR.
apt() {
	local dir=$1
	shift
	apt-get -qq -o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir/cache" -o APT::Sandbox::User= -o Debug::NoLocking=1 "$@"
}

# lists DIR [OPTION…] updates the package lists in DIR, at most once an hour.
lists() {
	local dir=$1
	shift
	mkdir -p "$dir/lists/partial"
	(
		flock 9
		[[ -n $(find "$dir/fresh" -mmin -60 2>/dev/null) ]] ||
			{ apt "$dir" "$@" update && touch "$dir/fresh"; }
	) 9>"$dir/lock"
}

# unpack NAME PACKAGE… unpacks Debian packages into .tools/NAME, together with any of their
# dependencies that are not installed.
unpack() {
	local name=$1 work=$PWD/.tools/apt-$1 deb
	shift
	command -v apt-get >/dev/null && command -v dpkg-deb >/dev/null ||
		unavailable "$name" "it is not installed, and this system has no apt-get"
	lists "$shared" || unavailable "$name" "apt-get update failed"
	rm -rf "$work"
	mkdir -p "$work/cache/archives/partial" "$work/root"
	ln -s "$shared/lists" "$work/lists"
	apt "$work" --no-install-recommends --download-only --reinstall install "$@" >/dev/null ||
		unavailable "$name" "apt-get download failed"
	rm -f "$work"/cache/archives/libc6_*.deb # the system's loader needs the system's libc
	for deb in "$work"/cache/archives/*.deb; do
		dpkg-deb -x "$deb" "$work/root" || unavailable "$name" "cannot unpack $(basename "$deb")"
	done
	# Rename last, so that an interrupted run leaves no directory that looks complete.
	rm -rf ".tools/$name"
	mv "$work/root" ".tools/$name"
	rm -rf "$work"
}

# forge NAME PACKAGE… installs packages that Debian lacks from conda-forge into .tools/NAME.
forge() {
	local name=$1 work=$PWD/.tools/conda-$1
	shift
	command -v micromamba >/dev/null || unavailable "$name" "it is not on PATH, and micromamba is not installed"
	rm -rf "$work"
	mkdir -p "$work/root"
	MAMBA_ROOT_PREFIX=$work/mamba micromamba create --yes --quiet --prefix "$work/root/usr" --override-channels --channel conda-forge "$@" >/dev/null ||
		unavailable "$name" "micromamba could not install it"
	# Rename last, so that an interrupted run leaves no directory that looks complete.
	rm -rf ".tools/$name"
	mv "$work/root" ".tools/$name"
	rm -rf "$work"
}
