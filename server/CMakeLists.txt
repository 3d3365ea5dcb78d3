add_subdirectory(service)
add_subdirectory(controller)
add_subdirectory(index)
add_subdirectory(node)
