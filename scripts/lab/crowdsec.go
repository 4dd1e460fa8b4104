//go:build linux

package lab

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
)

// CrowdSec is a CrowdSec local API server, from which the agent can fetch ban decisions. It reads no logs and contacts
// nothing outside its host, so a test adds the decisions with Cscli. Lab.Close stops it.
type CrowdSec struct {
	host      *Host
	root, dir string
	server    *DNSServer // despite its name, this type runs any server program
}

// CrowdSecAddr is the address on which the CrowdSec local API listens.
const CrowdSecAddr = "127.0.0.1:8080"

// crowdSecConf is the CrowdSec configuration template. %[1]s is the working directory.
const crowdSecConf = `common: {daemonize: false, log_media: stdout, log_level: info, working_dir: .}
config_paths:
  config_dir: %[1]s
  data_dir: %[1]s
  simulation_path: %[1]s/simulation.yaml
  hub_dir: %[1]s
  index_path: %[1]s/index.json
  notification_dir: %[1]s/none
  plugin_dir: %[1]s/none
db_config: {type: sqlite, db_path: %[1]s/crowdsec.db, use_wal: false}
api:
  client: {credentials_path: %[1]s/machine.yaml}
  server: {listen_uri: "` + CrowdSecAddr + `", profiles_path: %[1]s/profiles.yaml}
prometheus: {enabled: false}
`

// StartCrowdSec starts CrowdSec on host. It keeps its files in dir, which must exist.
func StartCrowdSec(ctx context.Context, host *Host, root, dir string) (*CrowdSec, error) {
	c := &CrowdSec{host: host, root: root, dir: dir}
	if err := os.Mkdir(filepath.Join(dir, "none"), 0o700); err != nil {
		return nil, err
	}

	profiles, err := os.ReadFile(filepath.Join(root, "etc/crowdsec/profiles.yaml"))
	if err != nil {
		return nil, err
	}
	files := map[string]string{
		"config.yaml":     fmt.Sprintf(crowdSecConf, dir),
		"simulation.yaml": "simulation: false\n",
		"index.json":      "{}",
		"machine.yaml":    "",
		"profiles.yaml":   string(profiles),
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return nil, err
		}
	}

	// Register cscli as a client of the API.
	credentials := filepath.Join(dir, "machine.yaml")
	if _, err := c.Cscli("machines", "add", "lab", "-p", "lab", "-f", credentials, "--force"); err != nil {
		return nil, err
	}
	return c, c.Start(ctx)
}

// Start starts the CrowdSec server. It may be called again after Stop.
func (c *CrowdSec) Start(ctx context.Context) (err error) {
	config := filepath.Join(c.dir, "config.yaml")
	c.server, err = startProgram(c.host, c.root, c.dir, "usr/bin/crowdsec", "-c", config, "-no-cs", "-no-capi")
	if err != nil {
		return err
	}

	return c.server.waitReady(ctx, func() bool {
		conn, err := c.host.Dial(ctx, netip.Addr{}, netip.MustParseAddrPort(CrowdSecAddr))
		if err != nil {
			return false
		}
		conn.Close()
		return true
	})
}

// Stop kills the CrowdSec server and waits for it to exit.
func (c *CrowdSec) Stop() error {
	err := c.server.cmd.Process.Kill()
	<-c.server.done
	return err
}

// Cscli runs cscli, CrowdSec's command-line tool, and returns its output.
func (c *CrowdSec) Cscli(args ...string) (string, error) {
	fullArgs := append([]string{"-c", filepath.Join(c.dir, "config.yaml")}, args...)
	cmd, err := commandFromRoot(c.host, c.root, "usr/bin/cscli", fullArgs...)
	if err != nil {
		return "", err
	}

	var stdout, stderr strings.Builder
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("cscli %s: %w: %s", args[0], err, &stderr)
	}
	return strings.TrimSpace(stdout.String()), nil
}
