//go:build linux

package e2e

import (
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// appendPrivateFileScript appends the line $2 to the file $1. If it creates the file or its directory, only root has
// access to them.
const appendPrivateFileScript = `umask 077; mkdir -p "${1%/*}"; printf '%s\n' "$2" >>"$1"`

// TestSystemdUnitTrustsPrivateCA checks that the manual's SSL_CERT_FILE setting lets the sandboxed agent reach a
// CrowdSec API whose certificate is not signed by a public CA.
func TestSystemdUnitTrustsPrivateCA(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	manual := readFile(t, "../../ctl/manual/feeds.md")
	match := regexp.MustCompile(`Environment=SSL_CERT_FILE=(\S+)`).FindStringSubmatch(manual)
	if match == nil {
		t.Fatal("the manual does not set SSL_CERT_FILE")
	}
	setting, certificatePath := match[0], match[1]

	m := bootMachine(t, "", nil)

	// The stub of the CrowdSec API has a self-signed certificate, and reports one ban.
	lapi := &httptest.Server{Config: &http.Server{
		ErrorLog: log.New(io.Discard, "", 0),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"new":[{"duration":"1h","scope":"Ip","type":"ban","value":"198.18.1.1"}]}`)
		}),
	}}
	err := m.host.Do(func() (err error) {
		lapi.Listener, err = net.Listen("tcp", "127.0.0.1:0")
		return err
	})
	mustSucceed(t, err)
	lapi.StartTLS()
	defer lapi.Close()

	appendFile := func(path, text string) {
		m.run("sh", "-ec", appendPrivateFileScript, "sh", path, text)
	}

	// Without the setting, the certificate is not trusted.
	appendFile("/etc/mxshield/crowdsec.key", "secret")
	feeds := `feeds: [{crowdsec: "` + lapi.URL + `", key_file: /etc/mxshield/crowdsec.key}]`
	appendFile("/etc/mxshield/mxshield.yaml", feeds)
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("the agent rejects the certificate", func() bool {
		s, ok := m.status()
		return ok && len(s.Feeds) == 1 && strings.Contains(s.Feeds[0].Problem, "certificate")
	})

	// With the setting, it is.
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: lapi.Certificate().Raw})
	appendFile(certificatePath, string(certificate))
	appendFile("/etc/systemd/system/mxshield-agent.service.d/override.conf", "[Service]\n"+setting)
	m.run("systemctl", "daemon-reload")
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("the agent enforces the ban", func() bool {
		s, ok := m.status()
		if !ok || len(s.Feeds) != 1 {
			return false
		}
		return s.Feeds[0].Problem == "" && s.Feeds[0].Prefixes == 1
	})
}
