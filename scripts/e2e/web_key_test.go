//go:build linux

package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv/browser"
)

// A packagedProxy describes how to set up Debian's package of a web server.
type packagedProxy struct {
	unit       string
	setup      string // a script that runs once
	configFile string
	config     string // a format for the locations
}

// packagedProxies has an entry for each of webServers. Apache allows TRACE by default, but not on Debian.
var packagedProxies = map[string]packagedProxy{
	"Apache": {
		unit:       "apache2",
		setup:      "a2enmod proxy_http headers",
		configFile: "/etc/apache2/conf-enabled/web.conf",
		config:     "TraceEnable On\n%s",
	},
	"nginx": {
		unit:       "nginx",
		setup:      "rm /etc/nginx/sites-enabled/default",
		configFile: "/etc/nginx/conf.d/web.conf",
		config:     "server {\nlisten 80;\n%s}\n",
	},
}

const (
	helpdeskSocket  = "/run/mxshield-web/web.sock"
	proxyKeyWarning = "without the reverse proxy's key"
	missingKeyError = "did not send the correct key"
)

// proxyKey returns the key that the helpdesk service has created.
func (m *systemdMachine) proxyKey() string {
	m.t.Helper()
	return m.run("sed", "s/.* //; s/;//", "/etc/mxshield-web/nginx-key.conf")
}

// startPackagedProxy restarts a web server with the given locations. The user alice has the password "secret".
func (m *systemdMachine) startPackagedProxy(proxy packagedProxy, locations string) {
	m.t.Helper()
	const script = `umask 022
		printf %s "$1" >"$2"
		echo 'alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=' >"/etc/$3/mxshield"
		systemctl restart "$3"`
	m.run("sh", "-ec", script, "sh", fmt.Sprintf(proxy.config, locations), proxy.configFile, proxy.unit)
}

// restartHelpdeskPage starts or restarts the service, and waits until it responds.
func (m *systemdMachine) restartHelpdeskPage() {
	m.t.Helper()
	m.run("systemctl", "restart", "mxshield-web")
	m.awaitPage(helpdeskSocket)
}

func (m *systemdMachine) awaitPage(socket string) {
	m.t.Helper()
	m.eventually(socket+" responds", func() bool {
		return strings.Contains(m.requestAsWebServer(socket, "GET /icon.svg HTTP/1.0\r\n\r\n"), "200 OK")
	})
}

// traceHelpdeskPage sends a TRACE request of alice that the proxy must answer itself, and returns the response's body.
func (m *systemdMachine) traceHelpdeskPage() string {
	t := m.t
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodTrace, "http://127.0.0.1/mxshield/", nil)
	mustSucceed(t, err)
	request.SetBasicAuth("alice", "secret")
	request.Header.Set("Max-Forwards", "0")

	dial := func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		err = m.host.Do(func() error {
			conn, err = new(net.Dialer).DialContext(ctx, network, addr)
			return err
		})
		return conn, err
	}
	client := http.Client{Timeout: waitTimeout, Transport: &http.Transport{DisableKeepAlives: true, DialContext: dial}}
	response, err := client.Do(request)
	mustSucceed(t, err)
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	mustSucceed(t, err)
	return string(body)
}

// expectWebsiteIsRejected checks that a program of the web server's user can neither use the helpdesk page nor read the
// key from a file, a command line, an environment or the journal.
func (m *systemdMachine) expectWebsiteIsRejected(blocked, key string) {
	m.t.Helper()
	form := "ticket=1&prefix=" + blocked
	for _, keyField := range []string{"", "Mxshield-Key: guess\r\n"} {
		header := "Mxshield-Role: helpdesk\r\nMxshield-User: mallory\r\n" + keyField
		for _, request := range []string{
			fmt.Sprintf("GET /?q=%s HTTP/1.0\r\n%s\r\n", blocked, header),
			fmt.Sprintf("POST /let-in HTTP/1.0\r\n%sContent-Type: application/x-www-form-urlencoded\r\n"+
				"Content-Length: %d\r\n\r\n%s", header, len(form), form),
		} {
			response := m.requestAsWebServer(helpdeskSocket, request)
			expectContains(m.t, "the response to a website", response, "403 Forbidden", missingKeyError)
			expectLacks(m.t, "the response to a website", response, key, blocked)
		}
	}

	const script = `cat /etc/mxshield-web/* /run/mxshield-web/* /proc/[0-9]*/cmdline /proc/[0-9]*/environ || true`
	readable := m.run("setpriv", "--reuid", "www-data", "--regid", "www-data", "--clear-groups", "sh", "-c", script)
	expectLacks(m.t, "what a website can read", readable, key)
	expectLacks(m.t, "the journal", m.run("journalctl", "--no-pager"), key)
}

// TestOnlyProxyCanUseHelpdeskPage installs the package beside Debian's nginx and Apache, and follows the manual.
func TestOnlyProxyCanUseHelpdeskPage(t *testing.T) {
	m := bootDebian(t, lab.KindDebian12Web, nil)
	b := browser.StartWith(t, m.host.Command)

	m.apt("install", "/root/package.deb")
	m.appendToConfig(manualExample(t, "web", "blocked_page:"))
	m.run("systemctl", "restart", "mxshield-agent")
	m.run("systemctl", "start", "mxshield-sender")
	m.awaitPage("/run/mxshield-sender/web.sock")
	m.restartHelpdeskPage()
	key := m.proxyKey() // it must outlast the restarts below

	const helpdeskURL = "http://alice:secret@127.0.0.1/mxshield/"
	for i, server := range webServers {
		t.Log(server.name)
		proxy := packagedProxies[server.name]
		recipes := strings.Join(server.recipes(t), "")
		blocked := fmt.Sprintf("198.18.%d.1", i)
		m.run("sh", "-ec", proxy.setup)
		m.run("mxshieldctl", "block", blocked)
		m.restartHelpdeskPage()
		expectLacks(t, "status before the first request", m.run("mxshieldctl", "status"), proxyKeyWarning)

		// An operator who has left out the key is told the missing line.
		include := regexp.MustCompile(`\S+ /etc/mxshield-web/\S+`).FindString(recipes)
		m.startPackagedProxy(proxy, strings.Replace(recipes, include, "", 1))
		b.Open(helpdeskURL)
		b.WantText(missingKeyError, include)
		for _, command := range [][]string{{"mxshieldctl", "status"}, {"mxshield-agent", "check"}} {
			unwrapped := strings.Join(strings.Fields(m.run(command...)), " ")
			expectContains(t, command[1], unwrapped, proxyKeyWarning, include)
		}

		// With the key, staff can look up a sender, but a website cannot.
		m.startPackagedProxy(proxy, recipes)
		b.Open(helpdeskURL)
		b.Fill("#text", blocked)
		b.PressEnter()
		b.WantText("alice, helpdesk", "Yes, we are blocking this sender")
		m.expectWebsiteIsRejected(blocked, key)
		expectLacks(t, "status with the key", m.run("mxshieldctl", "status"), proxyKeyWarning)
		expectLacks(t, "the response to TRACE", m.traceHelpdeskPage(), key)

		b.Fill("[name=ticket]", "4711")
		b.PressEnter()
		b.WantText("This sender has been unblocked")
		why := m.run("mxshieldctl", "why", "--long", blocked)
		expectContains(t, "why --long", why, `for "alice"`)
		expectLacks(t, "why --long", why, "mallory")

		// The public page needs no key, and trusts the proxy for the visitor's address.
		b.Open("http://127.0.0.1/blocked/")
		b.WantText("127.0.0.1")
		m.run("systemctl", "stop", proxy.unit)
	}

	// A purge removes the key, but does not keep the web servers from starting.
	m.apt("purge", "mxshield")
	m.run("test", "!", "-e", "/etc/mxshield-web")
	m.run("nginx", "-t")
	m.run("apache2ctl", "configtest")
}
