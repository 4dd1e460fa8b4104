package mtaconf

import (
	"context"
	"strings"
)

// An smtpService is an smtpd or postscreen service in master.cf.
type smtpService struct {
	name, kind, maxProcesses, command string
}

// id returns the service's name in the form SERVICE/TYPE, as postconf prints it.
func (s smtpService) id() string { return s.name + "/" + s.kind }

// tcpPort returns the port of the service, if it listens on one.
func (s smtpService) tcpPort() (port uint16, ok bool) {
	port, ok = servicePort(s.name)
	return port, ok && s.kind == "inet"
}

// smtpServices parses master.cf, whose columns are service, type, private, unprivileged, chroot, wakeup, maxproc and
// command (see master(5)).
func smtpServices(masterCF string) (list []smtpService) {
	for line := range strings.Lines(masterCF) {
		if f := strings.Fields(line); len(f) >= 8 && (f[7] == "smtpd" || f[7] == "postscreen") {
			list = append(list, smtpService{name: f[0], kind: f[1], maxProcesses: f[6], command: f[7]})
		}
	}
	return list
}

// SMTPPorts returns the ports of the services in Postfix's master.cf that accept SMTP over TCP, on any address.
func SMTPPorts(ctx context.Context, opts DiscoverOptions) (ports []uint16, err error) {
	services, err := opts.postconf(ctx, "-M")
	if err != nil {
		return nil, err
	}
	for _, s := range smtpServices(services) {
		if port, ok := s.tcpPort(); ok {
			ports = append(ports, port)
		}
	}
	return ports, nil
}
