// Package admit decides whether a request may run, and on whose behalf. It knows nothing about the
// request's work or its encoding.
//
//	authorize → identify the caller → limit → trace → intercept → work → count → reply or status
//
// [Endpoint.Run] takes a unary call through these steps, and [Endpoint.RunWatch] a watch. A stream
// takes the same steps for many operations at once, so it uses the [Control] directly.
//
// A call that is rejected before its work starts has changed nothing. That happens if the caller lacks
// the permission, if the deadline has passed, if too many calls are in flight (OVERLOADED), or if the
// node is stopping (STOPPING).
//
// Most tests need a server, and are in package server (access_test.go, audit_test.go, memory_test.go,
// throttle_test.go).
package admit
