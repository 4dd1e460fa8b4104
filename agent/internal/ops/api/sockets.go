package api

import (
	"context"
	"net"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/export"
)

// This file answers on the sockets of the agent. Each has a server of its own, so that nobody can take the places of others.

// Serve answers on a socket until ctx ends.
func (d *Server) Serve(ctx context.Context, l net.Listener, rights *control.Rights) error {
	s := control.NewServer(d, d.log)
	s.OnMishap(func(string, any, []byte) { d.Core.Mishaps.Add("request", time.Now()) }) // the server has logged it
	s.Limit(rights)
	return s.Run(ctx, l)
}

// ServeHelpdesk answers on the helpdesk's socket until ctx ends.
func (d *Server) ServeHelpdesk(ctx context.Context) {
	d.keepSocket(ctx, "desk", "the helpdesk's socket", control.DeskSocket(d.Core.Config.Socket))
}

// ServeComplaints answers on the socket of scripts that pass on complaints until ctx ends.
func (d *Server) ServeComplaints(ctx context.Context) {
	d.keepSocket(ctx, "complain", "the socket for complaints", control.ComplainSocket(d.Core.Config.Socket))
}

// ServeSenders answers the page for blocked senders until ctx ends.
func (d *Server) ServeSenders(ctx context.Context) {
	if d.Core.Page != nil {
		d.keepSocket(ctx, "sender", "the socket for blocked senders", control.SenderSocket(d.Core.Config.Socket))
	}
}

// keepSocket answers on a socket without which the shield works.
func (d *Server) keepSocket(ctx context.Context, key, name string, socket control.Socket) {
	export.Retry(ctx, d.alarms, key, name+" "+socket.Path+" cannot be used", func() error {
		l, err := socket.Listen()
		if err != nil {
			return err
		}
		d.alarms.Clear(key)
		return d.Serve(ctx, l, socket.Rights)
	})
}
