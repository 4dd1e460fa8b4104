package logtest

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// DockerHost simulates the directory in which Docker stores its container state.
type DockerHost struct {
	T    *testing.T
	Root string
}

// CreateContainer writes the files that dockerd writes when it starts a container, and returns the log path.
// moreConfig holds further JSON fields for config.v2.json, each preceded by a comma. hostConfig holds the fields of
// hostconfig.json; by default, they select the json-file logging driver.
func (d *DockerHost) CreateContainer(id, name, moreConfig, hostConfig string) (log string) {
	d.T.Helper()

	if hostConfig == "" {
		hostConfig = `"LogConfig":{"Type":"json-file","Config":{"max-size":"10m"}}`
	}
	config := fmt.Sprintf(`{"State":{"Running":true,"Pid":7},"ID":%q,"Name":"/%s","Args":[]%s}`, id, name, moreConfig)

	dir := filepath.Join(d.Root, "var/lib/docker/containers", id)
	must(d.T, os.MkdirAll(dir, 0o700))
	must(d.T, os.WriteFile(filepath.Join(dir, "hostconfig.json"), []byte("{"+hostConfig+"}"), 0o600))
	must(d.T, os.WriteFile(filepath.Join(dir, "config.v2.json"), []byte(config), 0o600))
	return filepath.Join(dir, id+"-json.log")
}

// JSONLine returns a record of Docker's json-file driver.
func JSONLine(text, stream string, at time.Time) string {
	b, _ := json.Marshal(map[string]string{"log": text, "stream": stream, "time": at.UTC().Format(time.RFC3339Nano)})
	return string(b) + "\n" // the sorted keys match Docker's field order
}
