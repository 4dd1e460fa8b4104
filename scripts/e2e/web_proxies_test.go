//go:build linux

package e2e

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A webServer describes how to run a reverse proxy with the recipes of web.md.
type webServer struct {
	name        string
	recipeStart string // the text with which each of its recipes begins
	config      string // a format for the listen address and the locations
	appLocation string // the location of another application, written in the usual way
	command     string
}

var webServers = []webServer{
	{
		name:        "Apache",
		recipeStart: "<Location",
		config:      apacheConfig,
		appLocation: "<Location /app/>\nProxyPass unix:/run/app/web.sock|http://localhost/\n</Location>\n",
		command:     "/usr/sbin/apache2 -D FOREGROUND -f /etc/web.conf",
	},
	{
		name:        "nginx",
		recipeStart: "location ",
		config:      nginxConfig,
		appLocation: "location /app/ { proxy_pass http://unix:/run/app/web.sock:/; }\n",
		command:     "/usr/sbin/nginx -e stderr -c /etc/web.conf",
	},
}

const apacheConfig = `ServerName mx.example.org
User nobody
Group nogroup
PidFile /run/pid
ErrorLog /proc/self/fd/2
LoadModule mpm_event_module /usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authn_core_module /usr/lib/apache2/modules/mod_authn_core.so
LoadModule authn_file_module /usr/lib/apache2/modules/mod_authn_file.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule authz_user_module /usr/lib/apache2/modules/mod_authz_user.so
LoadModule auth_basic_module /usr/lib/apache2/modules/mod_auth_basic.so
LoadModule headers_module /usr/lib/apache2/modules/mod_headers.so
LoadModule proxy_module /usr/lib/apache2/modules/mod_proxy.so
LoadModule proxy_http_module /usr/lib/apache2/modules/mod_proxy_http.so
StartServers 1
Listen %s
%s`

// nginxConfig sets proxy_http_version to the default of nginx 1.30, so that older versions behave like it.
const nginxConfig = `daemon off;
user nobody nogroup;
pid /run/pid;
events {}
http {
	access_log off;
	proxy_http_version 1.1;
	server {
		listen %s;
		%s
	}
}`

// startWebServerScript runs a web server in a temporary copy of a root file system. The user alice has the password
// "secret". The working directory has a subdirectory for each socket. The arguments are:
//
//	$1  the root file system
//	$2  the config
//	$3  the subdirectory whose socket receives the requests for the self-service page
//	$4  the server's command
const startWebServerScript = `
	umask 022
	mkdir -p over
	mount -t tmpfs tmpfs over
	cd over
	mkdir upper work root
	mount -t overlay overlay -o "lowerdir=$1,upperdir=upper,workdir=work" root
	cd root

	mkdir -p dev proc etc/apache2 etc/nginx var/lib/nginx run/app run/mxshield-web run/mxshield-sender
	mount --bind /dev dev
	mount -t proc proc proc
	mount --bind ../../app run/app
	cp -r ../../keys etc/mxshield-web
	mount --bind ../../helpdesk run/mxshield-web
	mount --bind "../../$3" run/mxshield-sender

	printf %s "$2" >etc/web.conf
	echo 'alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=' | tee etc/apache2/mxshield >etc/nginx/mxshield

	# Detach the machine's mounts, so that this namespace does not keep those of other tests busy.
	pivot_root . old-root
	exec chroot . /bin/sh -ec "umount -l /old-root; exec $4"`

// recipes returns all of the server's recipes, in the order of the manual.
func (s webServer) recipes(t *testing.T) (recipes []string) {
	t.Helper()
	firstLines := regexp.MustCompile("\n\n    (" + s.recipeStart + ".*\n)")
	for _, match := range firstLines.FindAllStringSubmatch(readFile(t, "../../ctl/manual/web.md"), -1) {
		recipes = append(recipes, manualExample(t, "web", match[1]))
	}
	return recipes
}

// A webRig is a mail host with both pages and another application, each on its own socket.
type webRig struct {
	*rig
	proxies byte // number of reverse proxies that were started
}

const appGreeting = "another application"

func newWebRig(t *testing.T) *webRig {
	t.Helper()
	r := newRigWithoutMTA(t, noLogConfig+"contact: postmaster@example.org\n"+manualExample(t, "web", "blocked_page:"))
	r.start()
	return startWebPages(r)
}

// startWebPages starts both pages and the other application beside a running agent.
func startWebPages(r *rig) *webRig {
	t := r.t
	t.Helper()
	socketIn := func(name string) string {
		dir := filepath.Join(r.dir, name)
		mustSucceed(t, os.Mkdir(dir, 0o755))
		mustSucceed(t, os.Chmod(dir, 0o755)) // regardless of the umask
		return filepath.Join(dir, "web.sock")
	}
	r.startWeb(socketIn("helpdesk"), "--proxy-user", "nobody")
	r.startWeb(socketIn("senders"), "--proxy-user", "nobody", "--senders")

	// The helpdesk trusts the proxy's user, which is the harder case. This key only shows where the proxy sends it.
	keys := filepath.Join(r.dir, "keys")
	mustSucceed(t, os.Mkdir(keys, 0o755))
	for name, text := range map[string]string{
		"nginx-key.conf":  "proxy_set_header Mxshield-Key secret;\n",
		"apache-key.conf": "RequestHeader set Mxshield-Key secret\n",
	} {
		mustSucceed(t, os.WriteFile(filepath.Join(keys, name), []byte(text), 0o600))
	}

	// The other application responds with the headers that it has received.
	socket := socketIn("app")
	listener, err := net.Listen("unix", socket)
	mustSucceed(t, err)
	mustSucceed(t, os.Chmod(socket, 0o666))
	app := &http.Server{
		ReadHeaderTimeout: waitTimeout,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
			fmt.Fprintln(w, appGreeting, request.Header)
		}),
	}
	go func() { _ = app.Serve(listener) }()
	t.Cleanup(func() { app.Close() })

	return &webRig{rig: r}
}

// A webVisitor is a blocked client that sends requests to one reverse proxy.
type webVisitor struct {
	*rig
	addr  netip.Addr
	proxy netip.AddrPort
}

// startProxy runs a reverse proxy until t ends, and returns a new visitor for it. publicDir is the directory of the
// socket that the proxy finds at the path of the self-service page.
func (w *webRig) startProxy(t *testing.T, server webServer, locations []string, publicDir string) webVisitor {
	t.Helper()
	r := *w.rig
	r.t = t
	w.proxies++
	v := webVisitor{
		rig:   &r,
		addr:  netip.AddrFrom4([4]byte{198, 18, w.proxies, 1}), // each /24 has its own rate limit
		proxy: netip.AddrPortFrom(lab.MX4, 8000+uint16(w.proxies)),
	}
	r.mustCtl("block", v.addr.String())

	config := fmt.Sprintf(server.config, v.proxy, strings.Join(locations, ""))
	cmd := r.host.Command("unshare", "--mount", "--pid", "--fork", "--kill-child",
		"sh", "-ec", startWebServerScript, "sh", requireRootFS(t, lab.KindConfigs), config, publicDir, server.command)
	cmd.Dir = r.dir
	var log strings.Builder
	cmd.Stderr = &log
	mustSucceed(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // Wait always returns "signal: killed"
		if t.Failed() {
			t.Logf("the log of %s:\n%s", server.name, &log)
		}
	})

	r.eventually(server.name+" listens", func() bool {
		conn, err := v.dial(t.Context(), "", "")
		return err == nil && conn.Close() == nil
	})
	return v
}

func (v webVisitor) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	return v.topology.Net.Dial(ctx, v.addr, v.proxy)
}

// A webLogin has the credentials and the additional headers of a request.
type webLogin struct {
	password string // of the user alice; if empty, the request has no credentials
	header   http.Header
}

var forgedHeaders = http.Header{
	"Mxshield-User":   {"mallory"},
	"Mxshield-Role":   {"admin"},
	"X-Forwarded-For": {"203.0.113.7"},
}

// expectResponse sends a request, checks the status and the text of the response, and returns that text. A POST request
// has the form that unblocks the visitor.
func (v webVisitor) expectResponse(login webLogin, method, path string, wantStatus int, wantText ...string) string {
	t := v.t
	t.Helper()
	var form io.Reader
	if method == http.MethodPost {
		form = strings.NewReader("ticket=4711&prefix=" + v.addr.String())
	}
	request, err := http.NewRequestWithContext(t.Context(), method, "http://mx.example.org"+path, form)
	mustSucceed(t, err)
	maps.Copy(request.Header, login.header)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.Header.Set("Origin", "http://mx.example.org") // the pages compare it with the Host header
	if login.password != "" {
		request.SetBasicAuth("alice", login.password)
	}

	transport := &http.Transport{DisableKeepAlives: true, DialContext: v.dial}
	client := http.Client{Timeout: waitTimeout, Transport: transport}
	response, err := client.Do(request)
	mustSucceed(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	mustSucceed(t, err)

	what := fmt.Sprintf("%s %s with %+v", method, path, login)
	if response.StatusCode != wantStatus {
		t.Errorf("%s: status %d, want %d", what, response.StatusCode, wantStatus)
	}
	expectContains(t, what, string(body), wantText...)
	return string(body)
}

// tryAllPages checks that each location leads to its own page, and that only the password opens the helpdesk.
func (v webVisitor) tryAllPages(hasApp bool) {
	const get, post = http.MethodGet, http.MethodPost
	for _, header := range []http.Header{nil, forgedHeaders} {
		for _, password := range []string{"", "wrong", "secret"} {
			login := webLogin{password, header}
			v.expectResponse(login, get, "/blocked/", http.StatusOK, "We are blocking mail from "+v.addr.String())
			v.expectResponse(login, post, "/blocked/let-in", http.StatusNotFound)
			if hasApp {
				v.expectResponse(login, post, "/app/let-in", http.StatusOK, appGreeting)
			}

			if password == "secret" {
				lookup := "/mxshield/?q=" + v.addr.String()
				v.expectResponse(login, get, lookup, http.StatusOK, "alice, helpdesk", "let-in")
				v.expectResponse(login, post, "/mxshield/block", http.StatusForbidden, "not available to the helpdesk")
				continue
			}
			for _, path := range []string{"/mxshield/", "/mxshield/own", "//mxshield/", "/blocked/../mxshield/"} {
				v.expectResponse(login, get, path, http.StatusUnauthorized)
			}
			v.expectResponse(login, post, "/mxshield/let-in", http.StatusUnauthorized)
		}
	}
	if !v.why(v.addr).Decision.Drop {
		v.t.Error("the visitor has unblocked itself without logging in to the helpdesk")
	}

	v.expectResponse(webLogin{"secret", forgedHeaders}, post, "/mxshield/let-in", http.StatusOK)
	v.expectNoBlockEntry("after the helpdesk's unblock", v.addr)
	expectContains(v.t, "why --long", v.mustCtl("why", "--long", v.addr.String()), `for "alice"`)
}

// expectPageWithoutHost checks that alice gets a page for a request without a Host header. Browsers send such requests
// over HTTP/3. This one uses HTTP/1.0, for which nginx leaves $http_host empty too.
func (v webVisitor) expectPageWithoutHost(path, wantText string) {
	t := v.t
	t.Helper()
	conn, err := v.dial(t.Context(), "", "")
	mustSucceed(t, err)
	defer conn.Close()
	mustSucceed(t, conn.SetDeadline(time.Now().Add(waitTimeout)))

	credentials := base64.StdEncoding.EncodeToString([]byte("alice:secret"))
	_, err = fmt.Fprintf(conn, "GET %s HTTP/1.0\r\nAuthorization: Basic %s\r\n\r\n", path, credentials)
	mustSucceed(t, err)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	mustSucceed(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	mustSucceed(t, err)

	if response.StatusCode != http.StatusOK {
		t.Errorf("GET %s without a Host header: status %d, want %d", path, response.StatusCode, http.StatusOK)
	}
	expectContains(t, "GET "+path+" without a Host header", string(body), wantText)
}

// TestWebProxyRecipesAreSafeTogether runs Apache and nginx with all of their recipes from the manual. The order of the
// locations matters: if several have the same backend URL, Apache uses the socket of the first for all of them.
func TestWebProxyRecipesAreSafeTogether(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	w := newWebRig(t)

	for _, server := range webServers {
		recipes := server.recipes(t)
		reversed := slices.Clone(recipes)
		slices.Reverse(reversed)
		app := []string{server.appLocation}

		for _, tt := range []struct {
			name      string
			locations []string
		}{
			{"alone", recipes},
			{"before an application", slices.Concat(recipes, app)},
			{"after an application", slices.Concat(app, recipes)},
			{"reversed before an application", slices.Concat(reversed, app)},
			{"reversed after an application", slices.Concat(app, reversed)},
		} {
			t.Run(server.name+"/"+tt.name, func(t *testing.T) {
				v := w.startProxy(t, server, tt.locations, "senders")
				v.tryAllPages(slices.Contains(tt.locations, server.appLocation))
			})
		}

		t.Run(server.name+"/public location removes headers", func(t *testing.T) {
			v := w.startProxy(t, server, recipes, "app")
			login := webLogin{header: forgedHeaders}
			received := v.expectResponse(login, http.MethodGet, "/blocked/", http.StatusOK, appGreeting)
			expectLacks(t, "the forwarded headers", received, "Mxshield-")
		})

		t.Run(server.name+"/no Host header", func(t *testing.T) {
			v := w.startProxy(t, server, recipes, "senders")
			v.expectPageWithoutHost("/mxshield/", "alice, helpdesk")
			v.expectPageWithoutHost("/blocked/", "We are blocking mail from "+v.addr.String())
		})
	}
}
