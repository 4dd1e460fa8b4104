//go:build linux

package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// createSitesScript creates two PHP web sites, one of which has a spam mailer planted in its image directory. All three
// PHP files are the same program, whose arguments are a recipient's name and a number of messages.
const createSitesScript = `set -e
mkdir -p /var/www/shop/html /var/www/shop/img /var/www/blog
cat >/var/www/shop/img/x.php <<'END'
<?php for ($i = 0; $i < $argv[2]; $i++) mail("{$argv[1]}$i@example.net", "Offer", "Buy this.");
END
cp /var/www/shop/img/x.php /var/www/shop/html/order.php
cp /var/www/shop/img/x.php /var/www/blog/note.php`

// runPHPScript runs PHP as the user nobody in the directory $1, with the remaining arguments. The name of the
// interpreter contains its version.
const runPHPScript = `cd "$1" && shift &&
exec chroot --userspec=nobody:nogroup --skip-chdir / $(ls /usr/bin/php[0-9]* | head -1) "$@"`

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

	runScript := func(script string, args ...string) {
		t.Helper()
		command := append([]string{"sh", "-c", script, "sh"}, args...)
		if out, err := exim.Run(command...); err != nil {
			t.Fatalf("run %q with %q: %v\n%s", script, args, err, out)
		}
	}
	runScript(createSitesScript)

	// Both sites send three legitimate messages, and the spam mailer sends 50.
	runScript(runPHPScript, "/var/www/blog", "note.php", "reader", "3")
	runScript(runPHPScript, "/var/www/shop/html", "order.php", "customer", "3")
	runScript(runPHPScript, "/var/www/shop/img", "x.php", "victim", "50")

	// Only the shop is reported, with the directory of the spam mailer.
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
