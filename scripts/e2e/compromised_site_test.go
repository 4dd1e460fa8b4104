//go:build linux

package e2e

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// sites are two web sites, and what spammers have put into a folder of one.
const sites = `set -e
mkdir -p /var/www/shop/html /var/www/shop/img /var/www/blog
cat >/var/www/shop/img/x.php <<'END'
<?php for ($i = 0; $i < $argv[2]; $i++) mail("{$argv[1]}$i@example.net", "Offer", "Buy this.");
END
cp /var/www/shop/img/x.php /var/www/shop/html/order.php
cp /var/www/shop/img/x.php /var/www/blog/note.php`

// TestHackedSite: PHP programs of two web sites send as one user through a real Exim. A mailer in a folder of one of them is named by its folder within 50
// messages, and the other site is not.
func TestHackedSite(t *testing.T) {
	r := bareRig(t, "")
	root, err := lab.Root(t.Context(), lab.CacheDir(), lab.KindExim, func(s string) { t.Log(s) })
	if errors.Is(err, lab.ErrNotRoot) {
		t.Skip("skipped: ", err)
	} else if err != nil {
		t.Fatal(err)
	}
	m, err := lab.StartDaemon(t.Context(), r.host, lab.KindExim, root, filepath.Join(r.dir, "mta"), lab.Options{Extra: "log_selector = +arguments +pid\n"})
	if err != nil {
		t.Fatal(err)
	}
	r.mta = m
	r.configure("logs: [{file: " + m.LogPath() + "}]\n")
	r.start()
	run := func(script string) {
		t.Helper()
		if out, err := m.Run("sh", "-c", script); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	run(sites)
	php := func(folder, script, to, times string) {
		run("cd " + folder + " && exec chroot --userspec=nobody:nogroup --skip-chdir / $(ls /usr/bin/php[0-9]* | head -1) " + script + " " + to + " " + times)
	}
	php("/var/www/blog", "note.php", "reader", "3")
	php("/var/www/shop/html", "order.php", "customer", "3")
	php("/var/www/shop/img", "x.php", "stranger", "50")
	r.eventually("the site is named", func() bool {
		return strings.Contains(strings.Join(r.status().Warnings, "\n"), "somebody else seems to send mail as /var/www/shop (")
	})
	a := ask[control.Accounts](r, "accounts")
	if len(a.Accounts) != 1 || len(a.Accounts[0].Cases) != 1 || a.Accounts[0].Cases[0].Place != "/var/www/shop/img" {
		t.Errorf("%+v", a.Accounts)
	}
	if text := r.must("accounts", "/var/www/shop"); !strings.Contains(text, "find /var/www/shop/img -type f") || !strings.Contains(text, "exim -Mrm") {
		t.Errorf("it does not say what to do:\n%s", text)
	} else {
		t.Log(text)
	}
}
