package daemon

import (
	"slices"
	"strings"
	"testing"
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
		f := file()
		cfg, err := f.loadForStart()
		if err != nil || cfg.Frozen || cfg.Cluster != nil || len(cfg.Logs.Inputs) != 1 || cfg.Block.Duration.Hours() != 5 || !strings.Contains(f.fallbackReason, "running standalone") {
			t.Errorf("%q: %v, problem %q", section, err, f.fallbackReason)
		}
	}
}

func TestPeersStayAllowlistedWithInvalidClusterConfig(t *testing.T) {
	file, write := systemdConfigFile(t)
	write("cluster:\n  bind: 0.0.0.0\n  peer: [192.0.2.7:7000, mx3, \"[2001:db8::7]:7946\", 2001:db8::8] # not 192.0.2.9\n")
	cfg, err := file().loadForStart()
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, a := range cfg.Allow {
		got = append(got, a.Prefix.String())
	}
	if want := []string{"192.0.2.7/32", "2001:db8::7/128", "2001:db8::8/128"}; !slices.Equal(got, want) {
		t.Errorf("allowed %q, want %q", got, want)
	}
}
