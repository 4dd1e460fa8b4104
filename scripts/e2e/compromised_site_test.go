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
	options := lab.Options{Extra: "log_selector = +arguments +pid\n"}
	exim, err := lab.StartDaemon(t.Context(), r.host, lab.KindExim, root, filepath.Join(r.dir, "mta"), options)
	if err != nil {
		t.Fatal(err)
	}
	r.mta = exim
	r.writeConfig("logs: [{file: " + exim.LogPath() + "}]\n")
	r.start()

	run := func(script string) {
		t.Helper()
		if out, err := exim.Run("sh", "-c", script); err != nil {
			t.Fatalf("run %q: %v\n%s", script, err, out)
		}
	}
	run(createSitesScript)
	php := func(subdir, script, to, times string) {
		run("cd " + subdir + " && exec chroot --userspec=nobody:nogroup --skip-chdir / " +
			"$(ls /usr/bin/php[0-9]* | head -1) " + script + " " + to + " " + times)
	}

	php("/var/www/blog", "note.php", "reader", "3")
	php("/var/www/shop/html", "order.php", "customer", "3")
	php("/var/www/shop/img", "x.php", "victim", "50")

	r.eventually("the compromised site is reported", func() bool {
		return strings.Contains(r.warnings(), "possibly compromised account is sending mail: /var/www/shop (")
	})
	accounts := ctlJSON[control.Accounts](r, "accounts").Accounts
	if len(accounts) != 1 || len(accounts[0].Cases) != 1 || accounts[0].Cases[0].Place != "/var/www/shop/img" {
		t.Errorf("accounts = %+v, want one account with one case in /var/www/shop/img", accounts)
	}
	instructions := r.mustCtl("accounts", "/var/www/shop")
	t.Log(instructions)
	expectContains(t, "accounts /var/www/shop", instructions, "find /var/www/shop/img -type f", "exim -Mrm")
}
