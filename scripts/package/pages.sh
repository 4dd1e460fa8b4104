#!/bin/sh
# pages.sh BIN runs the programs in BIN to generate man pages and shell completions in BIN/share.
set -eu
cd "$1"
rm -rf share

# page PATH COMMAND... writes the output of COMMAND to share/PATH.
page() {
	path=share/$1
	shift
	mkdir -p "${path%/*}"
	"$@" >"$path"
}

page man/man8/mxshield-agent.8 ./mxshield-agent man
page man/man1/mxshieldctl.1 ./mxshieldctl man mxshieldctl.1
page man/man5/mxshield.yaml.5 ./mxshieldctl man mxshield.yaml.5
for program in mxshield-agent mxshieldctl; do
	page "bash-completion/completions/$program" "./$program" completion bash
	page "zsh/site-functions/_$program" "./$program" completion zsh
	page "fish/vendor_completions.d/$program.fish" "./$program" completion fish
done
