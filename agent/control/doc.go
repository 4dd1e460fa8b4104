// Package control defines the agent's control API and implements its server and client. The API uses HTTP with JSON
// over Unix sockets. `mxshieldctl manual api` lists every route, and ctl/manual/openapi.yaml has their parameters and
// types.
//
// Access is controlled by the socket on which a request arrives. Root can use every socket.
//
//   - control.sock (group mxshield) permits all requests, except that only root may change the cluster keys.
//   - desk.sock (group mxshield-desk) permits queries, and unblocking a single source with a ticket number.
//   - complain.sock (group mxshield-complain) permits submitting complaints.
//   - watch.sock (group mxshield-watch) permits watching the blocklist.
//   - sender.sock (group mxshield-sender) permits the requests of the self-service page.
//
// The table in routes.go lists each route with its handler and the sockets that permit it. Forbidden requests get
// status 403. The audit trail records the calling user.
//
// Fields may be added, but existing ones keep their names and meaning. mxshieldctl -o json prints the same JSON. Times
// are RFC 3339 in UTC. Errors are {"error": "...", "hint": "..."} with a 4xx or 5xx status.
package control
