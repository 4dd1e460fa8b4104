// Package releases provides the git commits of past releases to tests and benchmarks. They are listed in releases.txt.
package releases

import (
	_ "embed"
	"strings"
)

//go:embed releases.txt
var list string

// Commit returns the commit of a version such as "0.1.0". It panics if there is no such release.
func Commit(version string) string {
	for line := range strings.Lines(list) {
		if commit, ok := strings.CutPrefix(line, version+" "); ok {
			return strings.TrimSpace(commit)
		}
	}
	panic("releases.txt does not list release " + version)
}

// LatestCommit returns the commit of the latest release, which is the last one in the list.
func LatestCommit() string {
	fields := strings.Fields(list)
	return fields[len(fields)-1]
}
