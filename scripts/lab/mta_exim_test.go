//go:build linux

package lab

import (
	"strings"
	"testing"
)

// Exim does not start if an option is set twice.
func TestExtraReplacesEximDefaults(t *testing.T) {
	for _, option := range []string{"host_lookup", "smtp_accept_queue_per_connection", "tls_certificate"} {
		for _, extra := range []string{"", option + " = 7", "  " + option + "=7", "# a comment\n" + option + " = 7"} {
			files, err := eximFiles(Options{Hostname: "mx.example.org", Extra: extra})
			if err != nil {
				t.Fatal(err)
			}

			config := files["conf/exim4.conf"]
			if n := strings.Count(config, option); n != 1 || !strings.Contains(config, extra) {
				t.Errorf("with Extra %q, %s is set %d times, want once, to the value in Extra if any", extra, option, n)
			}
		}
	}
}
