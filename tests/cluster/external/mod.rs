//! Tests with other programs, such as a browser, curl, Python, nginx, an S3 server or an earlier release.

mod archive_faults;
mod client_libraries;
pub mod dashboard;
mod dashboard_folders;
mod dashboard_history;
mod dashboard_keys;
mod dashboard_leases;
mod dashboard_outage;
mod dashboard_sign_in;
mod dashboard_sites;
mod dashboard_users;
mod examples;
mod first_steps;
mod foreign_pages;
mod gunicorn;
mod help_examples;
mod monitoring_files;
mod nginx;
mod old_programs;
mod operations;
mod readme;
mod restore_page;
mod security_docs;
mod sites;
mod terminal;
mod upgrade;
