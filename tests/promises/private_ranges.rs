//! Pod and Service ranges outside 127.0.0.0/8.
