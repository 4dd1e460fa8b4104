package daemon

import (
	"testing"
	"time"
)

func TestInvalidClusterConfigIsIgnored(t *testing.T) {
	for _, section := range []string{
		"cluster: {peers: [mx2]}\n",
		"cluster:\r\n  peer: mx2\r\n\r\n# a comment\r\n  key_file: /etc/key\r\n",
		"cluster:\n  peers: [mx2,\n  key_file: /etc/key\n",
		"cluster:\n  peers:\n  - 192.0.2\n  key_file: /etc/key\n",
	} {
		file, write := systemdConfigFile(t)
		write("logs: [{file: /var/log/mail.log}]\n" + section + "block: {for: 5h}\n")

		conf := file()
		cfg := mustLoad(t, conf)

		if cfg.Frozen || cfg.Cluster != nil {
			t.Errorf("%q: Frozen = %t and Cluster = %+v, want a normal standalone node", section, cfg.Frozen, cfg.Cluster)
		}
		if len(cfg.Logs.Inputs) != 1 || cfg.Block.Duration != 5*time.Hour {
			t.Errorf("%q: logs = %+v and block.for = %v, want one log and 5h", section, cfg.Logs.Inputs, cfg.Block.Duration)
		}
		wantContains(t, "fallback reason", conf.fallbackReason, "running standalone")
	}
}

func TestPeersStayAllowlistedWithInvalidClusterConfig(t *testing.T) {
	file, write := systemdConfigFile(t)
	write(`cluster:
  bind: 0.0.0.0
  peer: [192.0.2.7:7000, mx3, "[2001:db8::7]:7946", 2001:db8::8] # not 192.0.2.9
`)

	wantAllowed(t, mustLoad(t, file()), "192.0.2.7/32", "2001:db8::7/128", "2001:db8::8/128")
}
