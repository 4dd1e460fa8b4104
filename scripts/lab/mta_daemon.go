//go:build linux

package lab

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Daemon is a running Exim, OpenSMTPD, Sendmail, Courier or Cyrus server. Like the lab's Postfix, it accepts mail and
// logins for user1@example.org to userN@example.org on ports 25 and 587. Exim delivers to mail/ADDRESS/Maildir in its
// working directory, and the others discard the mail. Cyrus does not serve SMTP, and its user names have no domain.
type Daemon struct {
	server
	kind       Kind
	version    string
	logFile    string // log path relative to the working directory
	usesSyslog bool
}

var _ MTA = (*Daemon)(nil)

// daemonRecipe describes how to configure and start one kind of mail server. StartDaemon writes the result of
// configFiles to a working directory, mounts that directory's subdirectories into a private root file system, and runs
// startScript there.
type daemonRecipe struct {
	displayName string
	packageName string
	bindMounts  []string                                   // as DIR:TARGET; the first DIR must be conf
	configFiles func(o Options) (map[string]string, error) // by path in the working directory
	startScript string
	logFile     string // path of the server's own log file, relative to the working directory
	syslogOnly  bool   // whether the server can log only through syslog
}

var daemonRecipes = map[Kind]daemonRecipe{
	KindExim:        eximRecipe,
	KindEximDovecot: eximDovecotRecipe,
	KindCourier:     courierRecipe,
	KindCyrus:       cyrusRecipe,
	KindOpenSMTPD:   opensmtpdRecipe,
	KindOpenSMTPD7:  opensmtpdRecipe,
	KindSendmail:    sendmailRecipe,
}

// StartDaemon starts the mail server from rootDir (see Root) on host, like StartPostfix. It returns once ports 25 and
// 587 send a greeting. For Courier and for Exim with Dovecot it also waits for ports 143 and 110, and for Cyrus it
// waits only for 143, 110 and 4190. It uses the options Recipients, Password, Hostname, Resolver, Syslog, Extra and
// Edit, and for Exim and Courier also TLS.
func StartDaemon(ctx context.Context, host *Host, kind Kind, rootDir, workDir string, o Options) (*Daemon, error) {
	recipe, ok := daemonRecipes[kind]
	if !ok {
		return nil, fmt.Errorf("StartDaemon does not support mail server %s", kind)
	}
	o = o.withDefaults()
	if recipe.syslogOnly && o.Syslog == "" {
		o.Syslog = "iso"
	}

	info, err := readRootInfo(rootDir)
	if err != nil {
		return nil, err
	}
	if workDir, err = filepath.Abs(workDir); err != nil {
		return nil, err
	}
	if strings.ContainsAny(workDir+rootDir, ":,") {
		return nil, fmt.Errorf("overlay mount paths must not contain a colon or comma: %s, %s", workDir, rootDir)
	}

	d := &Daemon{
		kind:       kind,
		version:    info.version(recipe.packageName),
		usesSyslog: o.Syslog != "",
		logFile:    "log/mail.log",
	}
	if !d.usesSyslog {
		d.logFile = recipe.logFile
	}
	d.server = server{
		host:           host,
		workDir:        workDir,
		name:           recipe.displayName,
		bindMounts:     recipe.bindMounts,
		diagnosticLogs: []string{"console.log", d.logFile},
	}

	files, err := recipe.configFiles(o)
	if err != nil {
		return nil, err
	}
	script := recipe.startScript
	if d.usesSyslog {
		files["conf/rsyslog.conf"] = rsyslogConf(o)
		confDir := strings.TrimPrefix(recipe.bindMounts[0], "conf:") // as the server sees it
		script = startSyslogScript + " /" + confDir + "/rsyslog.conf\n" + script
	}
	if err := d.writeWorkDir(files, o); err != nil {
		return nil, fmt.Errorf("configure %s: %w", recipe.displayName, err)
	}

	if kind == KindSendmail && !strings.Contains(o.Extra, "Family=inet6") {
		// Make IPv6 sockets IPv6-only, because Sendmail binds separate IPv4 and IPv6 sockets to the same port.
		if err := host.Sysctl("net/ipv6/bindv6only", "1"); err != nil {
			return nil, err
		}
	}

	ports := []uint16{25, 587}
	switch kind {
	case KindCourier, KindEximDovecot:
		ports = append(ports, portIMAP, portPOP3)
	case KindCyrus:
		ports = []uint16{portIMAP, portPOP3, portSieve}
	}
	if err := d.startMailServer(ctx, rootDir, script, o, ports); err != nil {
		return nil, err
	}
	return d, nil
}

// Name returns the server's name and version.
func (d *Daemon) Name() string { return d.name + " " + d.version }

// LogPath returns the path of the mail log, as seen from outside the server's private root file system. The log is
// Exim's main log or the file that rsyslog writes.
func (d *Daemon) LogPath() string { return d.path(d.logFile) }

// Bin returns the directory to prepend to PATH. The directory contains no files, because only Postfix has a postconf
// command.
func (d *Daemon) Bin() string { return d.path("bin") }

// Rotate renames the log by appending ".1" to its path. If the server logs through rsyslog, Rotate waits for the new
// file.
func (d *Daemon) Rotate() error {
	if d.usesSyslog {
		return d.rotateSyslog(d.LogPath())
	}
	// Each Exim process reopens the log files, so no signal is needed.
	return os.Rename(d.LogPath(), d.LogPath()+".1")
}

// saslPasswords returns a line such as "user1 secret" for each of the first maxUsers accounts. The limit keeps the
// start fast, because each user needs a saslpasswd2 process.
func saslPasswords(o Options, maxUsers int) (lines string) {
	for i := range min(o.Recipients, maxUsers) {
		lines += fmt.Sprintf("user%d %s\n", i+1, o.Password)
	}
	return lines
}

// inboxPath returns the file to which OpenSMTPD and Courier deliver mail.
func (o Options) inboxPath() string {
	if o.Inbox {
		return "/tmp/inbox"
	}
	return "/dev/null"
}

// Inbox returns the concatenated text of all delivered messages. Except for Exim, it requires Options.Inbox.
func (d *Daemon) Inbox() string {
	if d.kind == KindExim || d.kind == KindEximDovecot {
		var all []byte
		paths, _ := filepath.Glob(d.path("mail/*/Maildir/new/*"))
		for _, path := range paths {
			text, _ := os.ReadFile(path)
			all = append(all, text...)
		}
		return string(all)
	}

	// The inbox file is in the upper directory of the overlay file system or, without an overlay, in the copy of the
	// root file system.
	for _, root := range []string{"upper", "root"} {
		if b, err := os.ReadFile(d.path(root + "/tmp/inbox")); err == nil {
			return string(b)
		}
	}
	return ""
}

// selfSignedCert returns a PEM-encoded self-signed certificate that is valid for one day, and its key.
func selfSignedCert(name string) (cert, key string, err error) {
	// Use RSA, because OpenSMTPD 6.8 fails with elliptic curve keys under OpenSSL 3.
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return "", "", err
	}

	now := time.Now()
	template := x509.Certificate{
		SerialNumber: big.NewInt(now.UnixNano()),
		Subject:      pkix.Name{CommonName: name},
		DNSNames:     []string{name},
		NotBefore:    now.Add(-time.Hour),
		NotAfter:     now.Add(24 * time.Hour),
	}
	certDER, err := x509.CreateCertificate(rand.Reader, &template, &template, &private.PublicKey, private)
	if err != nil {
		return "", "", err
	}

	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return "", "", err
	}

	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
	return string(certPEM), string(keyPEM), nil
}
