package replay

import (
	"fmt"
	"os"
	"path/filepath"
)

// sampleArgs are the arguments with which the sample log has the same blocks on every host. The timestamps of the
// sample have a year and no zone, so they are also printed alike everywhere.
const sampleArgs = "--config /dev/null replay --no-dns --trust-lists"

// sampleHint tells a user who has no mail log how to replay the sample.
func sampleHint() string {
	program, _ := os.Executable()
	path, ok := findSample(filepath.Dir(program))
	if !ok {
		return "the source tree has a sample: `mxshield-agent " + sampleArgs + " scripts/demo/sample.log`"
	}
	return fmt.Sprintf("to try the sample log, run `%s %s %s`", os.Args[0], sampleArgs, path)
}

// findSample returns the path of the sample log in an installation, a checkout or an unpacked tarball.
func findSample(programDir string) (path string, ok bool) {
	for _, dir := range []string{"../share/mxshield", "../scripts/demo", "."} {
		path := filepath.Join(programDir, dir, "sample.log")
		if _, err := os.Stat(path); err == nil {
			return path, true
		}
	}
	return "", false
}
