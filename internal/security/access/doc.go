// Package access authenticates and authorizes the requests to a node.
//
// A [Policy] is the immutable content of an access file: the users, their credentials and their
// rights. A [Control] holds the current policy. The Control reloads the file when the file
// changes, and keeps the previous policy if the new file is invalid.
//
// # Rights
//
// A right is a line with a verb, a kind and a key, such as "write counter page:7". A line in the
// file that ends with an asterisk grants all rights that start with the text before the asterisk.
// When a request is denied, the error message contains the line that would have allowed the
// request.
//
// # Decisions
//
// [Control.Check] is the only place where requests are authorized. [NeedOf] returns the rights
// that each method of the protocol requires, and a method for which no rights are declared is
// denied to everyone. A long-lived request, such as a watch, is checked again whenever the policy
// changes; see [Control.Follow].
//
// A node without an access file has a nil *Control, which allows everything.
//
// # The audit trail
//
// [AuditOf] tells whether the calls of a method are logged, and which fields a line has. The audit
// trail does not depend on an access file.
package access
