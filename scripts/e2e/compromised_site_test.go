//go:build linux

package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// createSitesScript creates two PHP web sites, one of which has a spam mailer planted in its image directory.
const createSitesScript = `set -e
mkdir -p /var/www/shop/html /var/www/shop/img /var/www/blog
cat >/var/www/shop/img/x.php <<'END'
<?php for ($i = 0; $i < $argv[2]; $i++) mail("{$argv[1]}$i@example.net", "Offer", "Buy this.");
END
cp /var/www/shop/img/x.php /var/www/shop/html/order.php
cp /var/www/shop/img/x.php /var/www/blog/note.php`

// TestCompromisedWebSiteIsIdentified has PHP scripts of two web sites send mail as the same user through a real Exim.
// Within 50 messages, the agent must report the directory of the spam mailer, and it must not report the other site.
func TestCompromisedWebSiteIsIdentified(t *testing.T) {
	r := newRigWithoutMTA(t, "")
	root := requireRootFS(t, lab.KindExim)
	m, err := lab.StartDaemon(t.Context(), r.host, lab.KindExim, root, filepath.Join(r.dir, "mta"), lab.Options{Extra: "log_selector = +arguments +pid\n"})
	if err != nil {
		t.Fatal(err)
	}
	r.mta = m
	r.writeConfig("logs: [{file: " + m.LogPath() + "}]\n")
	r.start()
	run := func(script string) {
		t.Helper()
		if out, err := m.Run("sh", "-c", script); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	run(createSitesScript)
	php := func(subdir, script, to, times string) {
		run("cd " + subdir + " && exec chroot --userspec=nobody:nogroup --skip-chdir / $(ls /usr/bin/php[0-9]* | head -1) " + script + " " + to + " " + times)
	}
	php("/var/www/blog", "note.php", "reader", "3")
	php("/var/www/shop/html", "order.php", "customer", "3")
	php("/var/www/shop/img", "x.php", "victim", "50")
	r.eventually("the compromised site is reported", func() bool {
		return strings.Contains(strings.Join(r.status().Warnings, "\n"), "possibly compromised account is sending mail: /var/www/shop (")
	})
	a := ctlJSON[control.Accounts](r, "accounts")
	if len(a.Accounts) != 1 || len(a.Accounts[0].Cases) != 1 || a.Accounts[0].Cases[0].Place != "/var/www/shop/img" {
		t.Errorf("%+v", a.Accounts)
	}
	if text := r.mustCtl("accounts", "/var/www/shop"); !strings.Contains(text, "find /var/www/shop/img -type f") || !strings.Contains(text, "exim -Mrm") {
		t.Errorf("the accounts command gives no instructions:\n%s", text)
	} else {
		t.Log(text)
	}
}
