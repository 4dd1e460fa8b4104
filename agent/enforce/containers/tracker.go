package containers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

const (
	pollInterval = 5 * time.Second // between checks for changes that cause no interface event
	startTimeout = 2 * time.Second // how long the agent's start waits for the first inspection
)

// Options holds the settings of a Tracker.
type Options struct {
	Ports         config.Ports
	Interfaces    []string // names or patterns of the protected interfaces
	OwnDomains    []string
	DiscoversLogs bool // whether the agent finds the logs itself
}

// A Tracker follows the containers that run a mail server. It runs an inspection (see Inspect) when the host's
// interfaces or listeners change, keeps the network namespace of each container open until that stops, and selects the
// container whose settings are the mail server's. Other components get the result from Sessions and MTA.
//
// A nil Tracker finds no containers. A Tracker is safe for concurrent use.
type Tracker struct {
	opts          Options
	sessions      sessions.Set
	hasOwnDomains atomic.Bool // whether the config lists the mail domains
	// inspectAsRoot calls Inspect with the necessary privileges.
	inspectAsRoot func(context.Context, config.Ports) (Report, []*os.File, error)
	cancelStart   context.CancelFunc // cancels the inspection of Start; nil after Find
	lateResult    chan struct{}      // closed when that inspection ends; nil unless Start returned before it

	// observed is the result of the last observeHost. It needs no lock, because Run waits for the inspection of Start.
	observed hostState

	mu            sync.Mutex // guards the fields below
	tracked       []*trackedContainer
	selected      selection
	lastReport    Report // without its containers
	lastErr       error
	timeouts      int                     // number of consecutive inspections in which a time limit was reached
	mta           mtaconf.DiscoverOptions // where the mail server's settings are; see updateMTALocked
	activity      serverActivity          // which mail servers have run
	provenAddr    netip.Addr              // address of the last container that was proven to be the mail server
	hostHasServed bool                    // whether a mail server has listened on the host since the agent started
	localPostfix  bool                    // whether the host has postconf
}

// A trackedContainer is a running container, with the files that the inspection has opened for it.
type trackedContainer struct {
	*Container
	pidfd     *os.File // refers to its oldest process
	namespace *sessions.Namespace
	monitor   gatewayMonitor
}

// hasExited reports whether the container's oldest process has exited.
func (c *trackedContainer) hasExited() bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(c.pidfd.Fd()), Events: unix.POLLIN}}, 0)
	return n > 0
}

// Find returns a Tracker with the containers that are running now. The caller must close it.
func Find(ctx context.Context, o Options) *Tracker {
	t := newTracker(o)
	t.inspect(ctx)
	return t
}

// Start is like Find, but returns after startTimeout at the latest. The inspection then continues in the background,
// and Run reports its result as a change.
func Start(ctx context.Context, o Options) *Tracker {
	t := newTracker(o)
	t.start(ctx)
	return t
}

func newTracker(o Options) *Tracker {
	t := &Tracker{
		opts:          o,
		inspectAsRoot: inspectAsRoot,
		mta:           mtaconf.DiscoverOptions{NotFoundYet: !hasLocalPostfix()},
	}
	t.SetOwnDomains(o.OwnDomains)
	return t
}

// start runs the first inspection in the background, and waits for it for up to startTimeout.
func (t *Tracker) start(ctx context.Context) {
	ctx, t.cancelStart = context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		t.inspect(ctx)
	}()

	select {
	case <-done:
	case <-time.After(startTimeout):
		t.lateResult = done
	}
}

// SetOwnDomains applies the own_domains of a reloaded config.
func (t *Tracker) SetOwnDomains(domains []string) {
	if t != nil {
		t.hasOwnDomains.Store(len(domains) > 0)
	}
}

// Close releases the containers. It must not be called while Run is running.
func (t *Tracker) Close() {
	if t == nil {
		return
	}

	if t.cancelStart != nil {
		t.cancelStart()
	}
	if t.lateResult != nil {
		<-t.lateResult
	}
	all := func(*trackedContainer) bool { return true }
	t.update(all, nil)
}

// Sessions returns the network namespaces of the host and the containers.
func (t *Tracker) Sessions() *sessions.Set {
	if t == nil {
		return nil
	}
	return &t.sessions
}

// MTA returns where the mail server's settings are. It can be used as an mtaconf.Locator.
func (t *Tracker) MTA() mtaconf.DiscoverOptions {
	if t == nil {
		return mtaconf.DiscoverOptions{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mta
}

// ObserveEvent records an event from the log, which was read at now. It does nothing if t is nil.
func (t *Tracker) ObserveEvent(e *maillog.Event, now time.Time) {
	if t == nil {
		return
	}

	if showsSMTPServer(e) {
		t.recordServer(e, now)
	}
	if isNameGuess(e) {
		t.recordGuess(e)
	}
}

// hostNetnsID stands for the host's own network namespace.
const hostNetnsID = -1

// ServerNetnsID returns the ID of the mail server's network namespace, or hostNetnsID.
func (t *Tracker) ServerNetnsID() int {
	if t == nil {
		return hostNetnsID
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.selected.server == nil {
		return hostNetnsID
	}
	return t.selected.server.NetnsID
}

// Run follows the containers until ctx is canceled. It calls onChange when a container or the mail server has changed.
func (t *Tracker) Run(ctx context.Context, log *slog.Logger, onChange func()) {
	linksChanged := wake.New()
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watcher.Go(func() { bpf.Watch(ctx, log, linksChanged.Notify) })

	// Wait for the inspection of Start if that is still running.
	if t.lateResult != nil {
		select {
		case <-ctx.Done():
			return
		case <-t.lateResult:
			onChange()
		}
	}

	// Inspect at growing intervals. Between inspections, watch for the changes that need no privileges to see.
	var limiter rateLimiter
	delay := minInspectDelay
	nextInspection := time.Now().Add(delay)
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(nextInspection)):
			hasChanged := t.inspect(ctx)
			if hasChanged {
				if containers := t.describe(); containers != "" {
					log.Info("mail server containers changed", "containers", containers)
				}
				onChange()
			}

			limiter.take(time.Now())
			delay = t.nextDelay(delay)
			nextInspection = limiter.earliest(time.Now().Add(delay))
			continue
		case <-linksChanged:
		case <-task.NextTick(pollInterval):
		}

		// Drop the containers that have stopped, apply what the log has shown, and compare the host with its last known
		// state.
		serverChanged := t.update((*trackedContainer).hasExited, nil)
		if serverChanged {
			onChange()
		}
		host, _ := t.observeHost()
		before := t.observed
		t.setObserved(host)
		if host == before && !serverChanged {
			continue
		}

		// Something has changed, so the growing intervals start again. A mail server that keeps running is unlikely to
		// be affected by the change.
		delay = minInspectDelay
		if !serverChanged && t.isServerRunning(host) {
			delay = calmInspectDelay
		}
		firstDelay := delay
		if host.listeners != before.listeners { // the notes about unprotected ports must follow promptly
			firstDelay = minInspectDelay
		}

		// After a restart of the mail server, refill the token bucket so that the inspection does not have to wait.
		if serverChanged || host.mxListeners != before.mxListeners {
			limiter = rateLimiter{}
		}
		soon := limiter.earliest(time.Now().Add(firstDelay))
		if soon.Before(nextInspection) {
			nextInspection = soon
		}
	}
}

// isServerRunning reports whether the mail server is known, and still listens on the host or has its container.
func (t *Tracker) isServerRunning(host hostState) bool {
	return t.knowsServer() && (host.listensOnMX || t.ServerNetnsID() > hostNetnsID)
}

// knowsServer reports whether the mail server has been found, in a container or on the host.
func (t *Tracker) knowsServer() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.selected.server != nil || t.lastReport.HostServes
}

// A hostState holds what the agent can observe without privileges. It changes when a container or a listener on the
// host starts or stops.
type hostState struct {
	interfaces  string // fingerprint of the interfaces to containers
	listeners   string // fingerprint of the listeners
	mxListeners string // fingerprint of those on an MX port
	hasVeths    bool
	listensOnMX bool
}

// firstEphemeralPort is the default start of net.ipv4.ip_local_port_range. Listeners in that range, such as those of
// passive FTP, change too often to cause an inspection.
const firstEphemeralPort = 32768

// observeHost returns the state of the host, and all its listeners.
func (t *Tracker) observeHost() (hostState, []sessions.Listener) {
	veths, _ := listVeths() // Inspect reports these errors
	listeners, _ := sessions.Listeners()

	var indexes []int
	for _, l := range veths {
		indexes = append(indexes, l.Attrs().Index)
	}

	mx := onPorts(listeners, t.opts.Ports.MX)
	ports := filter(portsOf(listeners), func(p uint16) bool { return p < firstEphemeralPort })

	state := hostState{
		interfaces:  fmt.Sprint(indexes, readMulticastLists()),
		listeners:   fmt.Sprint(mx, ports),
		mxListeners: fmt.Sprint(mx),
		hasVeths:    len(veths) > 0,
		listensOnMX: len(mx) > 0,
	}
	return state, listeners
}

// setObserved stores a result of observeHost. New listeners on the MX ports may belong to another mail server.
func (t *Tracker) setObserved(host hostState) {
	if host.mxListeners != t.observed.mxListeners {
		t.mu.Lock()
		t.activity.listenersChanged = time.Now()
		t.mu.Unlock()
	}
	t.observed = host
}

// hasLocalPostfix reports whether the agent can query Postfix's settings with postconf.
func hasLocalPostfix() bool {
	_, err := exec.LookPath("postconf")
	return err == nil
}

// inspect runs an inspection and stores its result. It reports whether the containers or their settings have changed.
func (t *Tracker) inspect(ctx context.Context) (changed bool) {
	host, listeners := t.observeHost()
	localPostfix := hasLocalPostfix()
	t.setObserved(host)

	report, files, err := t.inspectAsRoot(ctx, t.opts.Ports)
	timedOut := report.TimedOut || errors.Is(err, os.ErrDeadlineExceeded)

	// Complete the report with what the agent has seen itself.
	if !host.hasVeths {
		// No port can be forwarded to a container. A listener is thus the mail server, even if the inspection failed.
		report.HostServes = host.listensOnMX
		err = nil
	}
	// postconf also works if the root helper is unavailable or cannot see the host's processes.
	if localPostfix && report.HostServers.MayInclude(maillog.Postfix) {
		unprotected := unprotectedListeners(listeners, t.opts.Ports)
		report.addUnprotected(hostKey, postfixPorts(ctx, unprotected, nil))
	}

	// After an error, most of the previous report stays in use.
	t.mu.Lock()
	t.localPostfix = localPostfix
	t.lastErr = err
	if err == nil {
		t.lastReport = report
		t.lastReport.Containers = nil
	}
	t.lastReport.HostServers = report.HostServers
	t.lastReport.Unprotected = report.Unprotected
	t.lastReport.TimedOut = timedOut
	if timedOut || report.hasReadTimeout() {
		t.timeouts++
	} else {
		t.timeouts = 0
	}

	now := time.Now()
	for _, server := range report.HostServers {
		t.activity.record(server, now)
	}
	t.mu.Unlock()

	// Each container has filesPerContainer consecutive files.
	var found []*trackedContainer
	for i := range report.Containers {
		containerFiles := files[i*filesPerContainer:][:filesPerContainer]
		found = append(found, &trackedContainer{
			Container: &report.Containers[i],
			pidfd:     containerFiles[0],
			namespace: sessions.NewNamespace(containerFiles[1:]),
			monitor:   gatewayMonitor{since: time.Now()},
		})
	}
	return t.update((*trackedContainer).hasExited, found)
}

// inspectAsRoot calls Inspect, through the root helper unless this process is root.
func inspectAsRoot(ctx context.Context, protected config.Ports) (r Report, files []*os.File, err error) {
	if os.Geteuid() == 0 {
		return Inspect(ctx, protected)
	}

	files, err = privsep.InspectContainers(ctx, &r)
	if err == nil && len(files) != len(r.Containers)*filesPerContainer {
		err = errors.New("the hook service passed the wrong number of files")
	}
	if err != nil {
		closeFiles(files)
		return Report{}, nil, err
	}
	return r, files, nil
}

// update removes the tracked containers for which remove returns true, and adds or refreshes those in found. It keeps a
// container that was not found again, because its mail server may be restarting. It reports whether the containers or
// their settings have changed.
func (t *Tracker) update(remove func(*trackedContainer) bool, found []*trackedContainer) (changed bool) {
	var kept, unused []*trackedContainer // the files of the unused ones are closed after the lock is released
	t.mu.Lock()
	for _, c := range t.tracked {
		if remove(c) {
			unused = append(unused, c)
			changed = true
		} else {
			kept = append(kept, c)
		}
	}
	t.tracked = kept

	for _, c := range found {
		i := slices.IndexFunc(t.tracked, func(old *trackedContainer) bool { return old.Inode == c.Inode })
		if i < 0 {
			t.tracked = append(t.tracked, c)
			changed = true
			continue
		}

		// The container is already tracked. It keeps its open files and gets the new details.
		old := t.tracked[i]
		for inner, public := range old.Forwarded { // conntrack forgets a connection after a few minutes
			if _, ok := c.Forwarded[inner]; !ok {
				c.Forwarded[inner] = public
			}
		}
		changed = changed || !reflect.DeepEqual(old.Container, c.Container)
		old.Container = c.Container
		unused = append(unused, c)
	}

	settingsChanged := t.applySelectionLocked()
	t.mu.Unlock()

	for _, c := range unused {
		c.namespace.Close()
		c.pidfd.Close()
	}
	return changed || settingsChanged
}

// mayAssumeLocked reports whether a container may be taken for the mail server before a connection has proven it. The
// outgoing relay of another application must not take the place of a mail server that is restarting.
func (t *Tracker) mayAssumeLocked(c *Container) bool {
	switch {
	case t.lastReport.HostServes:
		return false
	case c.hasParent() && !t.lastReport.HostForwards: // no forwarded connection can prove it later
		return true
	case t.provenAddr.IsValid(): // the mail server's container has probably been recreated
		return c.Addr == t.provenAddr
	default:
		// Unless a runtime forwards the port, a host that has or had its own mail server is only restarting that.
		hostHasServer := t.hostHasServed || t.localPostfix
		return t.lastReport.HostForwards || !hostHasServer
	}
}

// applySelectionLocked selects the mail server among the tracked containers, and updates t.sessions and t.mta to match.
func (t *Tracker) applySelectionLocked() (settingsChanged bool) {
	all := make([]*Container, len(t.tracked))
	for i, c := range t.tracked {
		all[i] = c.Container
	}
	t.selected = selectServers(all, t.mayAssumeLocked, t.opts.Ports)
	t.hostHasServed = t.hostHasServed || t.lastReport.HostServes
	if t.selected.proven && t.selected.server != nil {
		t.provenAddr = t.selected.server.Addr
	}

	members := make([]sessions.Container, len(all))
	for i, c := range t.tracked {
		// A port that is itself protected keeps its number, even if another one is forwarded to it.
		translated := maps.Clone(c.Forwarded)
		maps.DeleteFunc(translated, func(inner, _ uint16) bool {
			return slices.Contains(t.opts.Ports.Candidates(), inner)
		})
		members[i] = sessions.Container{
			Namespace:   c.namespace,
			NetnsID:     c.NetnsID,
			Serving:     slices.Contains(t.selected.serving, c.Container),
			PublicPorts: translated,
		}
	}
	t.sessions.Replace(members)
	return t.updateMTALocked()
}

// updateMTALocked sets where the mail server's settings are, and reports whether that has changed. It keeps the
// previous settings while the mail server restarts or its configuration is unreadable.
func (t *Tracker) updateMTALocked() (changed bool) {
	before := t.mta
	server := t.selected.server
	isOnHost := server == nil && t.lastReport.HostServes
	switch {
	case server != nil && server.Postfix != nil:
		t.mta = mtaconf.DiscoverOptions{Container: server.Postfix}
	case server != nil && server.ReadError == "": // the container runs another mail server
		t.mta = mtaconf.DiscoverOptions{Container: &mtaconf.Snapshot{}}
	case isOnHost && t.localPostfix: // postconf has the settings
		t.mta = mtaconf.DiscoverOptions{}
	case isOnHost && t.lastReport.HostReadError == "":
		t.mta = mtaconf.DiscoverOptions{Container: t.lastReport.HostPostfix}
	}

	if t.mta.Container == nil {
		t.mta.Running = t.runningServersLocked()
	}
	return !reflect.DeepEqual(before, t.mta)
}
