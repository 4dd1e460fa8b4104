package daemon

import (
	"testing"
	"time"
)

// An error in the cluster section costs only that section: the agent runs standalone with the rest of its config.
func TestInvalidClusterConfigIsIgnored(t *testing.T) {
	for _, section := range []string{
		"cluster: {peers: [mx2]}\n", // no key file
		"cluster:\r\n  peer: mx2\r\n\r\n# a comment\r\n  key_file: /etc/key\r\n", // unknown key
		"cluster:\n  peers: [mx2,\n  key_file: /etc/key\n",                       // syntax error
		"cluster:\n  peers:\n  - 192.0.2\n  key_file: /etc/key\n",                // incomplete address
	} {
		file := systemdConfigFile(t)
		file.write("logs: [{file: /var/log/mail.log}]\n" + section + "block: {for: 5h}\n")

		conf := file.open()
		cfg := mustLoad(t, conf)

		if cfg.Frozen {
			t.Errorf("%q: Frozen = true, want false", section)
		}
		if cfg.Cluster != nil {
			t.Errorf("%q: Cluster = %+v, want nil", section, cfg.Cluster)
		}
		if len(cfg.Logs.Inputs) != 1 {
			t.Errorf("%q: logs = %+v, want one log", section, cfg.Logs.Inputs)
		}
		if cfg.Block.Duration != 5*time.Hour {
			t.Errorf("%q: block.for = %v, want 5h", section, cfg.Block.Duration)
		}
		wantContains(t, "fallback reason", conf.fallbackReason, "running standalone")
	}
}

// The IP addresses of peers are taken even from a section with a misspelled key, but not from its comments.
func TestPeersStayAllowlistedWithInvalidClusterConfig(t *testing.T) {
	file := systemdConfigFile(t)
	file.write(`cluster:
  bind: 0.0.0.0
  peer: [192.0.2.7:7000, mx3, "[2001:db8::7]:7946", 2001:db8::8] # not 192.0.2.9
`)

	cfg := mustLoad(t, file.open())
	wantAllowed(t, cfg, "192.0.2.7/32", "2001:db8::7/128", "2001:db8::8/128")
}
