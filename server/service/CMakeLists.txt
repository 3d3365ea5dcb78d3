terrace_library(service
  COLD_SOURCES command_line.cc environment_options.cc file_watch.cc grpc_caller.cc grpc_client.cc
          grpc_server.cc grpc_tls.cc listen_port.cc option.cc option_file.cc serve_metrics.cc
          server_certificate.cc server_credentials.cc service_notifier.cc systemd_environment.cc
          tenant_config.cc
  DEPS terrace::base terrace::transport gRPC::grpc++
  PRIVATE_DEPS tomlplusplus::tomlplusplus prometheus-cpp::core PkgConfig::libmicrohttpd)
terrace_test(environment_options_test DEPS terrace::node)
terrace_test(service_notifier_test DEPS terrace::service)
