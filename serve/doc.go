// Package serve turns your own kinds of grains into a program that runs a node. An application needs only
// [Program]. For the kind that the overview of package grains defines, this is the whole function main:
//
//	serve.Program{Kinds: []*grains.Kind{NewAccountKind()}}.Main()
//
// The program accepts the same flags, environment variables and settings file as "quern serve";
// --help lists the flags. By default the node listens on 127.0.0.1:7411 for gRPC and on
// 127.0.0.1:7412 for HTTP, and keeps its data in ./quern-data.
//
// The program also has all other commands of quern, as in "bank grain show Account alice", so one binary
// is enough for a team.
//
// # Routes and start-up code
//
// The field Start runs once the node is serving. The handler that it returns is the program's public site,
// by default on 127.0.0.1:8080:
//
//	Start: func(_ context.Context, node *quern.Node) (http.Handler, error) {
//		return node.Web(AccountMethods.Balance.Allow(grains.Owner)), nil
//	},
//
// This route serves POST /Account/Balance?key=alice only to the user alice. Wrap it in your login, which names
// the user with [grains.WithUser]; see [quern.Node.Web].
//
// To run a node inside a program that has its own flags and signals, use [quern.Open] instead.
package serve
