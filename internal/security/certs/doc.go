// Package certs creates TLS certificates, loads them from files, and explains certificate errors.
//
// A [Source] provides the current contents of its files. The Source rereads the files on demand,
// at most once per second. So a change is noticed whether a file was overwritten, renamed or, as
// in Kubernetes, swapped behind a symbolic link. A new certificate is used as soon as it matches
// the key. As long as the certificate and the key do not match, or a file is missing or invalid,
// the last valid contents stay in use.
//
// A node proves that it belongs to a cluster with a certificate for the cluster's [NodeName],
// regardless of the node's address.
package certs
