//go:build linux

package lab

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

// server is a program from a private root file system that runs on a Host, in its own PID, mount, UTS and IPC
// namespaces.
//
// Postfix, Daemon, Docker and others embed it. They call writeWorkDir and then start. The working directory contains:
//
//	root         the mount point of the server's root, an overlay of the cached root file system
//	upper, work  the writable layer of that overlay, and its scratch directory
//	log, conf    examples of directories that are bind-mounted into the root, so that tests can reach them
//	bin          commands for the agent, such as postconf
//	console.log  the output of the start script
type server struct {
	host           *Host
	workDir        string   // directory for the overlay file system and the bind-mounted files
	name           string   // server name for error messages
	bindMounts     []string // bind mounts in the form DIR:TARGET, which mta_start.sh sets up
	diagnosticLogs []string // files in workDir whose last lines are included in errors

	mu   sync.Mutex // serializes Stop and Rotate
	cmd  *exec.Cmd
	done chan struct{} // closed when the process has been reaped
}

var loopback4 = netip.MustParseAddr("127.0.0.1")

//go:embed mta_start.sh
var startScript string

// startSyslogScript is a shell fragment that starts rsyslogd in the server's private root file system and waits for its
// socket. The caller appends the path of the configuration file. Without systemd, rsyslogd creates /dev/log itself.
// It runs a copy, because Ubuntu's AppArmor profile applies to /usr/sbin/rsyslogd in every mount namespace and would
// deny access to the lab's files.
const startSyslogScript = `
	waitlog() {
		tries=0
		until [ -S /dev/log ]; do
			tries=$((tries + 1))
			[ $tries -lt 500 ] || { echo no syslog socket >&2; exit 1; }
			sleep 0.01
		done
	}
	syslog() { cp /usr/sbin/rsyslogd /usr/bin/; /usr/bin/rsyslogd -i /run/rsyslogd.pid -f "$1"; waitlog; }
	syslog`

// rsyslogConf returns an rsyslog configuration that writes mail messages to /var/log/mail.log, as Debian's does.
// Authentication messages from PAM go to the same file, whereas Debian writes them to auth.log.
func rsyslogConf(o Options) string {
	template := "RSYSLOG_FileFormat"
	if o.Syslog == "traditional" {
		template = "RSYSLOG_TraditionalFileFormat"
	}
	return `module(load="imuxsock" SysSock.RateLimit.Interval="0")
module(load="builtin:omfile" Template="` + template + `")
global(workDirectory="/var/spool/rsyslog")
mail.*;authpriv.*;auth.* action(type="omfile" file="/var/log/mail.log" fileCreateMode="0644")
`
}

func (s *server) path(name string) string { return filepath.Join(s.workDir, name) }

// writeWorkDir creates the working directory with the given files. Files whose names end in .key are readable only by
// root.
func (s *server) writeWorkDir(files map[string]string, o Options) error {
	// RFC 3164 timestamps have no time zone, so the server must log in the zone of the process that reads the log.
	zone := "/etc/localtime"
	if tz := os.Getenv("TZ"); tz != "" {
		zone = filepath.Join("/usr/share/zoneinfo", strings.TrimPrefix(tz, ":"))
	}
	if text, err := os.ReadFile(zone); err == nil {
		files["localtime"] = string(text)
	}
	files["resolv.conf"] = "nameserver " + o.Resolver + "\noptions timeout:1 attempts:1\n"
	if o.Edit != nil {
		o.Edit(files)
	}

	dirs := []string{"root", "upper", "work", "log", "bin"}
	for _, mount := range s.bindMounts {
		source, _, _ := strings.Cut(mount, ":")
		if !filepath.IsAbs(source) { // the caller creates directories that have an absolute path
			dirs = append(dirs, source)
		}
	}
	for _, dir := range dirs {
		if err := os.MkdirAll(s.path(dir), 0o755); err != nil {
			return err
		}
	}

	for name, text := range files {
		mode := os.FileMode(0o644)
		if strings.HasSuffix(name, ".key") {
			mode = 0o600
		}
		if err := os.WriteFile(s.path(name), []byte(text), mode); err != nil {
			return err
		}
		// Backdate the file, because Postfix waits 1.5 s for a recently modified file "to cool down".
		old := time.Now().Add(-time.Minute)
		if err := os.Chtimes(s.path(name), old, old); err != nil {
			return err
		}
	}
	return nil
}

// start runs script as PID 1 in the server's private root file system. The script is expected to start the server.
func (s *server) start(rootDir, script string, o Options) error {
	console, err := os.Create(s.path("console.log"))
	if err != nil {
		return err
	}
	defer console.Close()

	mode := "overlay"
	if o.copyRoot {
		mode = "copy"
	}
	args := []string{"-c", startScript, "sh", rootDir, s.workDir, o.Hostname, mode, script}
	s.cmd = exec.Command("sh", append(args, s.bindMounts...)...)
	s.cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C"}
	s.cmd.Stdout, s.cmd.Stderr = console, console
	s.cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC,
		Setsid:     true, // only the program that owns the lab should receive Ctrl-C
		Pdeathsig:  syscall.SIGKILL,
	}

	s.done = make(chan struct{})
	started := make(chan error)
	go func() {
		// Pdeathsig fires when the forking thread exits, so that thread must live as long as the child.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := s.host.Do(s.cmd.Start)
		started <- err
		if err == nil {
			_ = s.cmd.Wait() // The error is expected; it is usually "signal: killed".
		}
		close(s.done)
	}()
	return <-started
}

// startMailServer runs script, and waits until each of the ports sends a greeting. Lab.Close stops the server.
func (s *server) startMailServer(ctx context.Context, rootDir, script string, o Options, ports []uint16) error {
	if err := s.start(rootDir, script, o); err != nil {
		return fmt.Errorf("start %s: %w", s.name, err)
	}
	if err := s.host.lab.stopOnClose(s); err != nil {
		return errors.Join(err, s.Stop())
	}

	for _, port := range ports {
		if err := s.awaitGreeting(ctx, port); err != nil {
			return errors.Join(fmt.Errorf("start %s: %w", s.name, err), s.Stop())
		}
	}
	return nil
}

// awaitGreeting waits until the port sends an SMTP (220), POP3, IMAP or ManageSieve greeting.
func (s *server) awaitGreeting(ctx context.Context, port uint16) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	to := netip.AddrPortFrom(loopback4, port)
	for {
		err := s.checkGreeting(ctx, to)
		if err == nil {
			return nil
		}

		select {
		case <-s.done:
			return fmt.Errorf("server exited: %s", s.logTails())
		case <-ctx.Done():
			return fmt.Errorf("no greeting on port %d: %w: %s", port, err, s.logTails())
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// checkGreeting connects once, and returns an error unless the server sends a greeting.
func (s *server) checkGreeting(ctx context.Context, to netip.AddrPort) error {
	sess, err := dialSession(ctx, s.host, netip.Addr{}, to, 5*time.Second)
	if err != nil {
		return err
	}

	line, readErr := sess.readLine()
	if strings.HasPrefix(line, "220") {
		sess.quit()
		return nil
	}
	sess.close()
	if isMailboxGreeting(line) {
		return nil
	}
	return errors.Join(fmt.Errorf("unexpected greeting %q", line), readErr)
}

func isMailboxGreeting(line string) bool {
	return strings.HasPrefix(line, "+OK") || // POP3
		strings.HasPrefix(line, "* OK") || // IMAP
		strings.HasPrefix(line, `"IMPLEMENTATION"`) // ManageSieve
}

// logTails returns the last lines of the server's console output and logs, for use in error messages.
func (s *server) logTails() string {
	var out []byte
	for _, name := range s.diagnosticLogs {
		text, _ := os.ReadFile(s.path(name))
		if len(text) > 0 {
			out = fmt.Appendf(out, "\n%s: %s", name, lastBytes(text, 600))
		}
	}
	return string(bytes.TrimSpace(out))
}

// Run runs a command, such as `postfix reload`, in the server's namespaces and returns its output.
func (s *server) Run(args ...string) ([]byte, error) {
	select {
	case <-s.done:
		return nil, fmt.Errorf("%s is not running", s.name)
	default:
	}

	cmd := s.command(context.Background(), args...)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin:/usr/local/bin", "LC_ALL=C"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		return out, fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, lastBytes(out, 300))
	}
	return out, nil
}

// command returns a command that runs in the server's namespaces.
func (s *server) command(ctx context.Context, args ...string) *exec.Cmd {
	target := fmt.Sprintf("--target=%d", s.cmd.Process.Pid)
	nsenterArgs := []string{target, "--mount", "--pid", "--net", "--uts", "--ipc", "--"}
	return exec.CommandContext(ctx, "nsenter", append(nsenterArgs, args...)...)
}

// rotateSyslog renames the log and sends SIGHUP to rsyslogd, as Debian's logrotate configuration does.
func (s *server) rotateSyslog(path string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := os.Rename(path, path+".1"); err != nil {
		return err
	}
	if _, err := s.Run("/bin/sh", "-c", "kill -HUP $(cat /run/rsyslogd.pid)"); err != nil {
		return err
	}

	for range 100 {
		if _, err := os.Stat(path); err == nil {
			return nil
		}
		// Connect to the server to make it log a line, because rsyslogd creates the new file only then.
		conn, err := s.host.Dial(context.Background(), netip.Addr{}, netip.AddrPortFrom(loopback4, 25))
		if err == nil {
			conn.Close() // Most servers log every connection, even an empty one.
		}
		time.Sleep(50 * time.Millisecond)
	}
	return fmt.Errorf("%s was not recreated within five seconds of the rotation", path)
}

// Stop terminates the server and all its children. It is safe to call more than once.
func (s *server) Stop() error {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Try SIGTERM first, which makes the Postfix master stop its children. The signal has no effect during startup,
	// when PID 1 is still a shell that does not handle it.
	_ = s.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-s.done:
	case <-time.After(2 * time.Second):
		// Killing PID 1 kills all processes in its namespace.
		_ = s.cmd.Process.Kill()
		<-s.done
	}

	var errs []error
	for _, dir := range []string{"root", "upper", "work"} {
		errs = append(errs, os.RemoveAll(s.path(dir)))
	}
	return errors.Join(errs...)
}
