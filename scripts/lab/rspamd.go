//go:build linux

package lab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// RspamdMilter is the address of the lab's Rspamd, for Postfix's smtpd_milters.
const RspamdMilter = "inet:127.0.0.1:11332"

// rspamdScript starts Rspamd with its stock rules and scores. It does not use Hyperscan, which would first compile the
// rules for a long time, nor the public fuzzy storage.
const rspamdScript = `
	mkdir -p /dev/shm /var/lib/rspamd /run/rspamd /etc/rspamd/local.d
	cd /etc/rspamd/local.d
	echo 'disable_hyperscan = true;' >options.inc
	echo 'enabled = false;' >fuzzy_check.conf
	echo 'count = 1;' >worker-normal.inc
	exec rspamd --no-fork --insecure`

// StartRspamd starts Rspamd on host, and keeps its files in the absolute directory workDir. The root file system must
// be of kind KindRspamd. It uses the options Hostname and Resolver. Lab.Close stops it.
func StartRspamd(ctx context.Context, host *Host, rootDir, workDir string, o Options) error {
	o = o.withDefaults()
	s := &server{
		host:           host,
		workDir:        workDir,
		name:           "Rspamd",
		bindMounts:     []string{"log:var/log/rspamd"},
		diagnosticLogs: []string{"console.log", "log/rspamd.log"},
	}
	if err := s.writeWorkDir(map[string]string{}, o); err != nil {
		return err
	}
	if err := s.start(rootDir, rspamdScript, o); err != nil {
		return err
	}
	if err := host.lab.stopOnClose(s); err != nil {
		return errors.Join(err, s.Stop())
	}

	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for {
		conn, err := host.Dial(ctx, netip.Addr{}, netip.AddrPortFrom(loopback4, 11332))
		if err == nil {
			return conn.Close()
		}

		select {
		case <-s.done:
			return fmt.Errorf("start Rspamd: it exited: %s", s.logTails())
		case <-ctx.Done():
			return fmt.Errorf("start Rspamd: %w: %s", err, s.logTails())
		case <-time.After(100 * time.Millisecond):
		}
	}
}
