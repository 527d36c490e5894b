//! Promise: the package and the manual lead from empty machines to a cluster, and through its life. What cannot work
//! is refused in a sentence and changes nothing.

mod by_hand;
mod cluster_view;
mod manual;
mod package;
mod processes;
mod reader;
mod refused_joins;
