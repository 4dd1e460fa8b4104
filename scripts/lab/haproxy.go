//go:build linux

package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
)

// StartHAProxy starts HAProxy on host with the given configuration, and keeps its files in dir. Lab.Close stops it.
// The root file system must be of kind KindHAProxy.
func StartHAProxy(ctx context.Context, host *Host, root, dir, config string) error {
	path := filepath.Join(dir, "haproxy.cfg")
	socket := filepath.Join(dir, "haproxy.sock")
	global := fmt.Sprintf("global\n  maxconn 200\n  nbthread 1\n  stats socket %s\n", socket)
	if err := os.WriteFile(path, []byte(global+config), 0o644); err != nil {
		return err
	}

	s, err := startProgram(host, root, dir, "usr/sbin/haproxy", "-db", "-f", path)
	if err != nil {
		return err
	}
	return s.waitReady(ctx, func() bool { // HAProxy binds all of its sockets at once
		_, err := os.Stat(socket)
		return err == nil
	})
}
