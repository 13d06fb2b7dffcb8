// Package web tests what a program offers to browsers: its routes, its views and the JavaScript module.
package web
